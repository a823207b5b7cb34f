"""The commands and the agent on an imitation of macOS. `test_windows.py` runs them under Wine."""

import subprocess
import sys

import pytest

from tests.support.harness.agent.agents import REPOSITORY, clean_environment

pytestmark = pytest.mark.process

ESNODE = (sys.executable, str(REPOSITORY / "tests/support/programs/as_macos.py"))


def run(folder, *command):
    return subprocess.run(
        command, cwd=folder, env=clean_environment(folder, TMPDIR=str(folder)),
        capture_output=True, text=True, timeout=600, check=False,
    )  # fmt: skip


def test_every_module_is_importable(tmp_path):
    assert run(tmp_path, *ESNODE, "--import-all").stderr == ""


@pytest.mark.slow
def test_agent_serves_only_telemetry_and_commands_make_keys(tmp_path):
    done = run(tmp_path, sys.executable, REPOSITORY / ".ci/smoke.py", *ESNODE)

    assert (done.returncode, done.stderr) == (0, "")
    assert "\nesnode_cpu_load1 " in done.stdout
    assert "\nesnode_swap_total_bytes " in done.stdout
    assert 'collector="numa"' not in done.stdout
    assert "\nesnode_power_gate" not in done.stdout


def test_console_explains_the_missing_node_overview(tmp_path):
    done = run(tmp_path, *ESNODE, "--state-dir=state", "console", "--once", "--screen=machine")

    assert "The node overview needs Linux, and this machine runs macOS." in done.stdout


@pytest.mark.parametrize(
    ("words", "code", "advice"),
    [
        ("agent --listen-address 127.0.0.1:0 --scheduler slurm", 2, "remove scheduler"),
        ("cluster init lab", 2, "--keys-only, or select a node with --socket ssh://NODE"),
        ("job list", 3, "--socket ssh://NODE"),
        ("demo", 2, "run it on a node"),
    ],
)
def test_linux_only_feature_is_refused_in_one_line(tmp_path, words, code, advice):
    done = run(tmp_path, *ESNODE, "--state-dir=state", *words.split())

    [line] = done.stderr.splitlines()
    assert done.returncode == code
    assert "needs Linux, and this machine runs macOS" in line
    assert advice in line
    assert list(tmp_path.iterdir()) == []

"""A running agent handles unusual settings and user-supplied text safely."""

import json

import pytest

from tests.support.builders.host_trees import write_tree
from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    with running_agent(
        tmp_path_factory.mktemp("inputs"),
        "--hardware=simulated:h100x4",
        "--gpu-visible-devices=1-2,9",
        "--scrape-interval=200ms",
        "--orchestrator-token=",
        ESNODE_VERSION="1.2",
    ) as agent:
        yield agent


def esnode(agent, *words, **environment):
    return run_esnode(
        agent.state_dir.parent, f"--state-dir={agent.state_dir}", *words, **environment
    )


def test_gpu_range_is_watched_and_unmatched_entry_is_reported(agent):
    wait_until(lambda: len(agent.status()["gpus"]) == 2, seconds=30, why="GPU discovery")
    assert [gpu["gpu"] for gpu in agent.status()["gpus"]] == ["1", "2"]
    assert "! gpu_visible_devices entry 9" in esnode(agent, "status").stdout


def test_unrelated_variables_stop_neither_agent_nor_gate(agent):
    assert "ESNODE_VERSION" in agent.wait_for_event("variable_ignored")["detail"]
    assert esnode(agent, "power", "gate", ESNODE_HOME="/opt", ESNODE_TOKEN="t").returncode == 0


def test_user_text_cannot_forge_an_output_line(agent):
    text = "first\nFORGED"
    submitted = esnode(agent, "job", "submit", "--json", "--", "sh", "-c", "sleep 60", text)
    job = json.loads(submitted.stdout)["id"]
    for words in (
        ("job", "stop", job, "--reason", text),
        ("control", "pause", "--reason", text),
        ("job", "show", job),
        ("job", "explain", job),
        ("job", "where", job),
        ("control", "status"),
        ("audit", "tail"),
    ):
        result = esnode(agent, *words)
        assert result.stdout, result.stderr
        assert "\nFORGED" not in result.stdout + result.stderr, words


def test_excluded_interfaces_and_mounts_are_not_served(tmp_path):
    names = ("kept0", "skipped0")
    tree = {
        "proc/1/net/dev": "".join(f"{name}: {'1 ' * 16}\n" for name in names),
        "proc/1/mountinfo": "".join(f"1 1 8:1 / /{name} rw - ext4 /dev/a rw\n" for name in names),
        **{f"sys/class/net/{name}/operstate": "up\n" for name in names},
        **{f"{name}/file": "" for name in names},
    }
    write_tree(tmp_path, tree)
    with running_agent(
        tmp_path,
        f"--procfs-path={tmp_path}/proc",
        f"--sysfs-path={tmp_path}/sys",
        f"--rootfs-path={tmp_path}",
        "--scrape-interval=200ms",
        "--network-exclude=cali*,skip*",
        "--filesystem-exclude=/skip*",
    ) as agent:
        wait_until(
            lambda: all(label in agent.get("/metrics").text for label in ('"kept0"', '"/kept0"')),
            seconds=30,
            why="collection",
        )
        assert "skipped0" not in agent.get("/metrics").text

"""`esnode demo --nodes` starts a cluster of real agents that keep a power budget.

When it exits, it leaves no process or file behind.
"""

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import REPOSITORY, clean_environment, wait_until
from tests.support.harness.programs import dies

pytestmark = pytest.mark.process


def started_demo(folder: Path, *arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "esnode", "demo", "--hardware", "h100x1", *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=REPOSITORY,
        env=clean_environment(folder, TMPDIR=str(folder)),
    )


def agents_of(folder: Path) -> list[int]:
    return [
        int(json.loads(announced.read_text())["pid"])
        for announced in folder.glob("esnode-demo-*/*/agent.json")
    ]


@pytest.mark.slow
def test_six_agents_in_two_racks_settle_and_clean_up(tmp_path: Path) -> None:
    demo = started_demo(tmp_path, "--nodes", "6", "--racks", "2", "--once", "--json")
    output, _ = demo.communicate(timeout=300)

    document = json.loads(output)
    assert document["schema"] == "esnode.cluster_status/1"
    assert document["cluster"]["nodes"]["alive"] == 6
    assert [rack["nodes"]["alive"] for rack in document["racks"]] == [3, 3]
    assert all(node["power"]["draw_watts"]["value"] > 0 for node in document["nodes"])
    assert document["cluster"]["state"] == "healthy"
    budgets = [rack["power"]["budget_watts"]["value"] for rack in document["racks"]]
    assert budgets[0] == budgets[1] > 2000
    assert demo.returncode == 0
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_demo_row_keeps_two_racks_within_the_row(tmp_path: Path) -> None:
    demo = started_demo(tmp_path, "--row", "--once")
    output, errors = demo.communicate(timeout=300)

    assert demo.returncode == 0, errors
    assert all(f"{name}  grade A" in output for name in ("ROW a", "RACK r01", "RACK r02"))
    assert "row:a: power limits peaked at" in errors


@pytest.mark.slow
def test_demo_once_shows_a_capped_rack_and_witness_result(tmp_path: Path) -> None:
    demo = started_demo(tmp_path, "--nodes", "3", "--once", "--budget", "2.6kW")
    output, errors = demo.communicate(timeout=300)

    assert demo.returncode == 0, errors
    assert "RACK r01  grade A" in output
    assert " budget 2.60 kW " in " ".join(output.split())
    assert "of 2,600 W" in output
    assert ", 0 over" in output
    assert "; 0 of " in errors.splitlines()[-1]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_demo_budget_holds_under_chaos_per_witness_files(tmp_path: Path) -> None:
    demo = started_demo(tmp_path, "--nodes", "4", "--chaos", "--seconds", "15")
    output, errors = demo.communicate(timeout=150)

    assert demo.returncode == 0, errors
    *_, faults, verdict = errors.splitlines()
    assert int(faults.split()[0]) >= 1
    assert verdict.startswith("rack r01: power limits peaked at ")
    assert verdict.endswith(" checks were over")
    assert "; 0 of " in verdict
    assert "Traceback" not in output + errors
    assert list(tmp_path.iterdir()) == []


def test_budget_for_a_single_agent_gives_one_line_error(tmp_path: Path) -> None:
    demo = started_demo(tmp_path, "--once", "--budget", "9kW")
    _, errors = demo.communicate(timeout=30)

    assert demo.returncode == 2
    assert errors == "esnode: --budget requires a cluster: pass --nodes as well\n"
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("options", "code", "words"),
    [
        pytest.param(
            ("--budget", "much"), 2, "--budget ", id="a budget that is no number of watts"
        ),
        pytest.param(("--budget", "9kW", "--no-budget"), 2, "choose one", id="a budget and none"),
        pytest.param(
            ("--budget", "500W"),
            1,
            "floors and static loads add up to",
            id="a budget below what is always drawn",
        ),
    ],
)
def test_invalid_budget_gives_one_line_error(
    tmp_path: Path, options: tuple[str, ...], code: int, words: str
) -> None:
    demo = started_demo(tmp_path, "--nodes", "2", "--once", *options)
    output, errors = demo.communicate(timeout=90)

    assert demo.returncode == code
    assert words in errors.splitlines()[-1]
    assert "Traceback" not in output + errors
    assert list(tmp_path.iterdir()) == []


def test_unusual_demo_options_work_or_give_one_line_error(tmp_path: Path) -> None:
    demo = started_demo(tmp_path, "--nodes", "0")
    _, errors = demo.communicate(timeout=30)

    assert demo.returncode == 2
    assert "--nodes" in errors
    assert "Traceback" not in errors


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_stops_all_demo_agents(tmp_path: Path, number: signal.Signals) -> None:
    demo = started_demo(tmp_path, "--nodes", "3")
    wait_until(lambda: len(agents_of(tmp_path)) == 3, seconds=60, why="three agents run")
    agents = agents_of(tmp_path)

    demo.send_signal(number)
    demo.communicate(timeout=30)

    assert all(dies(agent) for agent in agents)
    assert list(tmp_path.iterdir()) == []

"""A rack of real agents keeps its budget through single faults, and reports each of them."""

import os
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.soak import disks
from tests.soak.faults import TORN_RECORD
from tests.support.harness.agent.agents import (
    AgentProcess,
    eventually,
    needs_root,
    private_mounts,
    run_esnode,
    wait_until,
)
from tests.support.harness.jobs.job_agents import end_all
from tests.support.harness.power.power_racks import PowerRack

pytestmark = pytest.mark.process

FIRST, OTHER, WORKER = "gpu-01", "gpu-02", "gpu-03"
FOLLOWED_SECONDS = 6.0
"""The time allowed for the caps to follow a moved load."""
EACH_SECOND = "--scrape-interval=1s"
FULL = "No space left on device"
SHIFTS_MAX = 60


@pytest.fixture
def rack(tmp_path: Path) -> Iterator[PowerRack]:
    with ExitStack() as stack:
        yield PowerRack(tmp_path, stack, flags=(EACH_SECOND,), is_apart=True)


def found(rack: PowerRack) -> int:
    """Form the rack and set its budget. Return the cap, which is the same on every node."""
    rack.form()
    rack.create_budget()
    return rack.cap(WORKER)


def shift_watts_to_worker(rack: PowerRack, even: int) -> None:
    """Load one node, and wait until it has received watts from the idle nodes."""
    rack.load(WORKER, 1.0)
    wait_until(
        lambda: rack.cap(WORKER) > even + 0.6 * (even - rack.floor_watts),
        seconds=25,
        why="the watts of idle nodes come to the one that works",
    )


def kill(rack: PowerRack, name: str) -> AgentProcess:
    agent = rack.agents.pop(name)
    agent.end(signal.SIGKILL)
    return agent


def receivers(rack: PowerRack, name: str) -> int:
    return len({line["to"] for line in rack.audit(name) if line["kind"] == "given"})


def state(rack: PowerRack, name: str) -> Any:
    return rack.power(name)["state"]


def alarms(agent: AgentProcess, words: str) -> list[str]:
    return [line for line in agent.log_path.read_text().splitlines() if words in line]


@pytest.mark.slow
def test_torn_ledger_tail_is_truncated_and_reported_without_loss(rack: PowerRack) -> None:
    even = found(rack)
    shift_watts_to_worker(rack, even)
    kill(rack, FIRST)
    whole = rack.ledger_path(FIRST).read_bytes()
    rack.ledger_path(FIRST).write_bytes(whole + TORN_RECORD)

    agent = rack.start(FIRST)
    wait_until(lambda: state(rack, FIRST) == "enforcing", seconds=20, why="it is back")
    wait_until(lambda: rack.cap(FIRST) > 0, seconds=30, why="its cap has been read back")

    assert rack.ledger_path(FIRST).read_bytes().startswith(whole)
    assert len(alarms(agent, f"truncated a damaged tail of {len(TORN_RECORD)} bytes")) >= 1
    wait_until(  # shares may be in transit, so single caps vary
        lambda: abs(sum(map(rack.cap, rack.agents)) - even * len(rack.agents)) <= 50,
        seconds=30,
        why="the caps add up to the same total as before",
    )
    wait_until(
        lambda: abs(rack.cap(FIRST) - rack.cap(OTHER)) <= 50,
        seconds=60,
        why="the restarted node has as much as the other idle node",
    )
    wait_until(
        lambda: rack.grade(OTHER) in ("A", "B"),
        seconds=30,
        why="a peer has the restarted node's confirmation",
    )
    assert rack.check_budget().violation_count == 0


@pytest.mark.slow
def test_rolled_back_ledger_is_quarantined_and_its_cap_never_rises(
    rack: PowerRack,
) -> None:
    found(rack)
    backup = rack.ledger_path(OTHER).read_bytes()
    for name in (FIRST, WORKER):
        rack.load(name, 1.0)
    wait_until(
        lambda: receivers(rack, OTHER) == 2, seconds=30, why="it has given watts to both others"
    )
    kill(rack, OTHER)
    rack.ledger_path(OTHER).write_bytes(backup)

    rack.start(OTHER)
    wait_until(lambda: state(rack, OTHER) == "quarantined", seconds=30, why="it is noticed")
    wait_until(
        lambda: rack.cap(OTHER) == rack.floor_watts, seconds=20, why="it holds its lowest cap"
    )
    said = rack.run("power", "status", on=OTHER, code=1)
    reached = rack.cap(FIRST)
    rack.load(OTHER, 1.0)
    rack.load(WORKER, 0.0)
    wait_until(
        lambda: rack.cap(FIRST) > reached + 100, seconds=30, why="watts go to who is believed"
    )

    assert "quarantined" in said
    assert "old copy" in said
    assert rack.cap(OTHER) == rack.floor_watts
    assert rack.check_budget().violation_count == 0


@pytest.mark.slow
def test_paused_node_keeps_its_cap_and_rebalances_after_resume(
    rack: PowerRack,
) -> None:
    even = found(rack)
    rack.agents[FIRST].process.send_signal(signal.SIGSTOP)
    rack.load(WORKER, 1.0)
    wait_until(lambda: rack.cap(WORKER) > even + 100, seconds=25, why="the others trade")
    reached = rack.cap(WORKER)
    silent = rack.check_budget()

    rack.agents[FIRST].process.send_signal(signal.SIGCONT)
    wait_until(
        lambda: rack.cap(WORKER) > reached + 100, seconds=60, why="what it holds is traded again"
    )

    assert silent.violation_count == 0
    assert rack.check_budget().violation_count == 0
    assert state(rack, FIRST) == "enforcing"


@pytest.mark.slow
@needs_root
def test_agent_survives_a_full_disk_and_catches_up_afterwards(
    rack: PowerRack, tmp_path: Path
) -> None:
    if why := disks.why_unavailable(tmp_path):
        pytest.skip(why)
    image, at = tmp_path / "disk.img", rack.state_dir(WORKER)
    disks.make_image(image)
    at.mkdir()
    rack.within[WORKER] = private_mounts(f"mount -o loop '{image}' '{at}'")
    even = found(rack)
    agent = rack.agents[WORKER]
    inside = Path(f"/proc/{agent.pid}/root{at}")
    disks.fill(inside)

    shift_until(rack, lambda: bool(alarms(agent, FULL)))
    rack.load(FIRST, 0.0)
    rack.load(WORKER, 1.0)
    time.sleep(FOLLOWED_SECONDS)
    reported = [
        line["detail"] for line in agent.events("power_alarm") if FULL in str(line["detail"])
    ]
    full = rack.check_budget()

    disks.free(inside)
    wait_until(
        lambda: rack.cap(WORKER) > even + 0.6 * (even - rack.floor_watts),
        seconds=40,
        why="with room on the disk the watts come",
    )

    assert agent.process.poll() is None
    assert reported
    assert len(reported) == len(set(map(str, reported)))
    assert full.violation_count == 0
    assert rack.check_budget().violation_count == 0
    assert "Traceback" not in agent.log_path.read_text()


@pytest.mark.slow
@needs_root
def test_node_keeps_trading_after_a_job_has_filled_its_disk(
    rack: PowerRack, tmp_path: Path
) -> None:
    if why := disks.why_unavailable(tmp_path):
        pytest.skip(why)
    image, at = tmp_path / "disk.img", rack.state_dir(WORKER)
    disks.make_image(image)
    at.mkdir()
    rack.within[WORKER] = private_mounts(f"mount -o loop '{image}' '{at}'")
    even = found(rack)
    agent = rack.agents[WORKER]
    inside = Path(f"/proc/{agent.pid}/root{at}")
    (tmp_path / "inside").symlink_to(inside)
    state = f"--state-dir={tmp_path / 'inside'}"
    # The size limit, in KiB, protects the host's disk if the job runs in another directory.
    fill = f"ulimit -f {disks.DISK_BYTES // 1024}; "
    fill += "for i in $(seq 2000); do cat /dev/zero >> big; sleep 0.05; done 2> /dev/null"
    try:
        submit = (
            "job",
            "submit",
            f"--node={WORKER}",
            "--private-workdir",
            "--",
            "bash",
            "-c",
            fill,
        )
        assert run_esnode(tmp_path, state, *submit).returncode == 0
        wait_until(lambda: not os.statvfs(inside).f_bavail, seconds=60, why="the disk is full")

        shift_watts_to_worker(rack, even)

        assert run_esnode(tmp_path, state, "power", "gate", "--timeout=5s").returncode == 0
        assert "No space left" not in run_esnode(tmp_path, state, "cluster", "alerts").stdout
        assert rack.check_budget().violation_count == 0
    finally:
        end_all(inside)


def shift_until(rack: PowerRack, is_so: Callable[[], bool]) -> None:
    """Move the load back and forth between two nodes until `is_so()` is true.

    Each move makes the nodes write a transfer of watts to disk. On a full disk, such a write fails
    only once the file's last block is used up.
    """
    for turn in range(SHIFTS_MAX):
        rack.load(FIRST, float(turn % 2))
        rack.load(WORKER, float(1 - turn % 2))
        end = time.perf_counter() + FOLLOWED_SECONDS
        while time.perf_counter() < end:
            if is_so():
                return
            time.sleep(0.1)
    raise AssertionError("the disk still takes what is written")


@pytest.mark.slow
def test_node_with_a_cloned_disk_makes_the_rack_unprotected(
    rack: PowerRack,
) -> None:
    """A node whose disk is a clone of another's makes its rack count as unprotected.

    The clone draws from the same breaker, but the budget has no watts for it.
    """
    found(rack)
    ignored = shutil.ignore_patterns("*.sock", "*.lock", "*.turn", "agent.json", "simulated-*")
    shutil.copytree(rack.state_dir(OTHER), rack.state_dir("copy"), ignore=ignored)

    copy = rack.start("copy")
    wait_until(lambda: rack.grade(FIRST) == "C", seconds=30, why="it is noticed")
    output = rack.run("power", "status", code=1)

    def are_both_gates_closed() -> bool:
        files = (rack.state_dir(name) / "power" / "gate.json" for name in (OTHER, "copy"))
        return all("another machine is using" in file.read_text() for file in files)

    wait_until(are_both_gates_closed, seconds=60, why="neither machine starts work")
    eventually(lambda: rack.run("power", "gate", on="copy", code=1))
    copy.end(signal.SIGKILL)

    assert "budget NOT enforced: no confirmed cap for gpu-02" in output

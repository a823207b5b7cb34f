"""What can befall a whole server. `operations` describes how to write an operation."""

import os
import shutil
from contextlib import suppress
from pathlib import Path

import trio

from simulations.life import operations
from simulations.life.cluster import ADMIN, Cluster, Skip
from simulations.life.draws import limit_watts
from simulations.life.operations import NODES, operation, wait
from simulations.life.server import Server

_CRASH_STARTS_MAX = 3
_TORN_FILES = {"ledger": "ledger-", "jobs": "journal", "any": ""}


def _running_job(life: Cluster, node: str, job: str) -> Server:
    """Return the server of a job that runs. Submit the job first, if it is new."""
    if job not in life.expected.jobs:
        operations.submit(life, node, job, 0)
        wait(life, 3)
    server, _ = life.process(job)
    return life.running(server.name)


def _runs(life: Cluster, job: str) -> bool:
    return any(
        process.name == job
        for server in life.servers.values()
        for process in server.hardware.running
    )


def _conditions(server: Server) -> set[str]:
    assert server.agent is not None
    monitor = server.agent._components.condition_monitor
    return {condition.kind for condition in monitor.conditions}


@operation("node-faults", 1, node=NODES, job=("b", "d", "c"))
def crash_loop(life: Cluster, node: str, job: str) -> None:
    """Let a job crash its server whenever it starts, then repair the job and resume it."""
    server = _running_job(life, node, job)
    crashed: list[Server] = []
    while _runs(life, job):
        if len(crashed) == _CRASH_STARTS_MAX:
            life.fail("crash-loop", f"{job} starts again after {len(crashed)} crashes")
            return
        server, _ = life.process(job)
        crashed.append(server)
        operations.power_off(life, server.name)
        wait(life, 1)
        life.start(server)
        life.wait_for(lambda: _runs(life, job), seconds=10)
    if crashed == [server] * _CRASH_STARTS_MAX and "reboot_loop" not in _conditions(server):
        life.fail("crash-loop", f"{server.name} has no warning after {len(crashed)} reboots")
    if life.expected.jobs[job].is_held:
        is_resumed = life.run(server, f"job resume {job}").exit_code == 0
        life.expected.jobs[job].is_held = not is_resumed


@operation("node-faults", 1, node=NODES, seconds=(3, 15))
def fill_disk(life: Cluster, node: str, seconds: int) -> None:
    """Let no write of a server become durable for a while, as its load rises and a job ends."""
    server = life.running(node)
    life.disturb(seconds=seconds)
    server.disk.is_full = True
    operations.load(life, node, 1.0)
    for process in server.hardware.running[:1]:
        server.hardware.finish(process)
    wait(life, seconds)
    server.disk.is_full = False
    life.disturb(seconds=10)
    wait(life, 10)


@operation("node-faults", 2, node=NODES, file=tuple(_TORN_FILES), tail=("cut", "zeros"))
def tear_write(life: Cluster, node: str, file: str, tail: str) -> None:
    """Cut a server's power in the middle of a write, of which only the first half is stored."""
    server = life.running(node)
    agent = server.agent
    assert agent is not None
    durable = {path: path.stat().st_size for path in server.folder.rglob("*") if path.is_file()}
    remains = server.folder.with_suffix(".torn")
    has_failed = trio.Event()

    def fail_power(path: Path) -> None:
        before, after = durable.get(path, 0), path.stat().st_size
        durable[path] = after
        is_chosen = path.is_relative_to(server.folder) and _TORN_FILES[file] in path.name
        if has_failed.is_set() or not is_chosen or after <= before:
            return
        shutil.copytree(server.folder, remains, symlinks=True)
        torn = remains / path.relative_to(server.folder)
        os.truncate(torn, (before + after) // 2)
        if tail == "zeros":  # the file's size has reached the disk, but not all of its data
            os.truncate(torn, after)
        # Whatever the agent does from here on must reach neither its hardware nor its peers.
        agent.access.is_killed = True
        life.network.sockets.pop(server.host, None)
        has_failed.set()

    async def wait_for_failure() -> None:
        with trio.move_on_after(10):
            await has_failed.wait()

    life.disturb(seconds=10)
    server.disk.on_sync = fail_power
    operations.load(life, node, 0.0 if server.hardware.background_ratio else 1.0)
    for process in server.hardware.running[:1]:
        server.hardware.finish(process)
    life.loop.call(wait_for_failure)
    server.disk.on_sync = lambda path: None
    operations.power_off(life, node)
    if has_failed.is_set():
        life.trace(f"a write of {node} is torn")
        shutil.rmtree(server.folder)
        remains.rename(server.folder)
    life.start(server)
    wait(life, 3)


@operation("node-faults", 2, node=NODES, seconds=(-600, 30, 7200))
def wrong_clock(life: Cluster, node: str, seconds: int) -> None:
    """Step a busy server's wall clock during a temporary limit, and correct it later."""
    server = life.running(node)
    operations.load(life, node, 1.0)
    with suppress(Skip):
        operations.limit(life, node, 0.1, 3600, ADMIN)
    wait(life, 3)
    limits = _active_limits(life, server)
    server.clock_offset_seconds = seconds
    wait(life, 15)
    if ended := limits - _active_limits(life, server):
        watts = max(map(limit_watts, server.hardware.gpus))
        life.fail("clock", f"the step ends limit {min(ended)} on {node}, now at {watts} W")
    if _has_steady_peers(life) and "clock_offset" not in _conditions(server):
        life.fail("clock", f"{node} does not report that its clock is off by {seconds} s")
    server.clock_offset_seconds = 0
    wait(life, 3)


def _active_limits(life: Cluster, server: Server) -> set[str]:
    """Return the limits that a server lists as active, of those that really are."""
    listed = life.run(server, "power limit list --json").document.get("limits", ())
    real = {limit.id for limit in life.expected.limits if life.now + 30 < limit.end_seconds}
    return {limit["id"] for limit in listed if limit["state"] == "active"} & real


def _has_steady_peers(life: Cluster) -> bool:
    are_all_up = all(server.agent for server in life.servers.values())
    is_calm = life.now - life.calm_since_seconds > 30 and not life.network.isolated
    return len(life.servers) > 1 and are_all_up and is_calm and not life.destroyed

"""What befalls a site sooner or later: a file server hangs, and years pass."""

import json
from contextlib import suppress
from pathlib import Path

from esnode.jobs.model.job import Job
from esnode.jobs.process import expiry
from simulations.life import expectations, operations
from simulations.life.cluster import Cluster, Skip
from simulations.life.file_server import hung_folder
from simulations.life.operations import NODES, operation, wait
from simulations.life.server import Server

_YEAR_SECONDS = 365 * 86_400


@operation("site-age", 1, node=NODES)
def hang_folder(life: Cluster, node: str) -> None:
    """Let the folder of a running job hang. Another job must still run, and an alert name it."""
    server = life.running(node)
    folder = Path("nfs").absolute()
    if folder.exists():
        raise Skip
    folder.mkdir()
    if _starts(life, server, "on-nfs", folder):
        with hung_folder(life, folder):
            wait(life, 25)
            if _runs(server, "on-nfs"):
                _check_hung_folder(life, server, folder)
    for name in ("on-nfs", "off-nfs"):
        with suppress(Skip):
            operations.finish(life, name)


def _check_hung_folder(life: Cluster, server: Server, folder: Path) -> None:
    assert server.agent is not None
    if str(folder) not in life.run(server, "cluster alerts --json").stdout:
        life.fail("hung-folder", f"no alert of {server.name} names the folder")
    gate = server.agent.power.gate
    was_open = gate.is_open
    if not _starts(life, server, "off-nfs", folder.parent) and was_open and gate.is_open:
        life.fail("hung-folder", f"{server.name} starts no job in another folder")


def _starts(life: Cluster, server: Server, name: str, folder: Path) -> bool:
    """Submit a job that needs no GPU, and cancel it unless it starts on this server."""
    expected = life.expected.jobs[name] = expectations.Job(limit_watts=None, may_restart=True)
    expected.is_excused = True
    life.run(server, f"job submit --name {name} --workdir {folder} --node {server.name} -- true")
    if not life.wait_for(lambda: _runs(server, name), seconds=10):
        life.run(server, f"job cancel {name}")
    return _runs(server, name)


def _runs(server: Server, name: str) -> bool:
    return any(process.name == name for process in server.hardware.running)


@operation("site-age", 1, years=(2, 4))
def pass_years(life: Cluster, years: int) -> None:
    """Start the site again years later. No node may count as expired, and no stopped job vanish."""
    if life.loop.skipped_seconds > _YEAR_SECONDS:
        raise Skip  # the operator's key lasts five years
    seconds = (years + 0.1) * _YEAR_SECONDS
    stopped = {server: _stopped_jobs(server) for server in life.servers.values()}
    for server, jobs in stopped.items():
        with suppress(Skip):
            operations.power_off(life, server.name)
        if jobs:  # retention counts only the agent's running time
            clock = {"last": 0, "total_seconds": seconds, "ended_at": {job.id: 0 for job in jobs}}
            (server.folder / "jobs" / expiry.NAME).write_text(json.dumps(clock))
    for name, server in (life.servers | life.destroyed).items():
        life.earlier_joules[name] = server.hardware.joules
    life.loop.skip(seconds)
    for name in life.servers:
        operations.up(life, name)
    wait(life, 70 if any(stopped.values()) else 12)

    for server, jobs in stopped.items():
        assert server.agent is not None
        for job in jobs:
            if server.agent.work.job_table.get(job.id) is None:
                life.fail("expiry", f"{server.name} has deleted the stopped job {job.name}")
        for peer in server.agent._components.condition_monitor.peers.others():
            if peer.has_expired:
                life.fail("expiry", f"{server.name} sends no jobs to {peer.name}")


def _stopped_jobs(server: Server) -> list[Job]:
    jobs = server.agent.work.job_table if server.agent else ()
    return [job for job in jobs if job.is_unfinished and job.result != "failed"]

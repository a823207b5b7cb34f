"""What can befall a running job. `operations` describes how to write an operation."""

from contextlib import suppress

from esnode.power.node.departure import Stop
from simulations.life import operations
from simulations.life.cluster import Cluster, Skip
from simulations.life.expectations import Job
from simulations.life.operations import JOBS, operation, wait
from simulations.life.server import Server

_ORDERS = ("systemd", "offline", "term-first", "together", "jobs-first", "cut-short")
_HOUR_SECONDS = 3600
_RIVALS = ("waiting", "urgent")


def shut_down(life: Cluster, server: Server, order: str = "systemd") -> None:
    """Signal a server's processes as a shutdown does, until the agent has exited.

    systemd: SIGUSR1 to the agent, and SIGTERM to the rest when the agent has exited.
    offline: the same, but the network stops first, so the agent gets no answer from peers.
    term-first: the agent's SIGTERM arrives just before its SIGUSR1.
    together: the jobs get SIGTERM while the agent still runs, and their supervisors last.
    jobs-first: the jobs and their supervisors get SIGTERM before the agent's signal.
    cut-short: the power fails one second into the shutdown.
    """
    life.disturb()
    hardware = server.hardware
    if order == "jobs-first":
        hardware.terminate_jobs(includes_supervisors=True)
        life.loop.sleep(0.1)
    if order == "term-first":
        server.signal(Stop.AGENT)
    server.signal(Stop.MACHINE)
    if order == "cut-short":
        life.loop.sleep(1)
        if not server.has_exited:
            return
    if order == "together":
        life.loop.sleep(0.1)
        hardware.terminate_jobs(includes_supervisors=False)
    server.stop(Stop.MACHINE)
    for process in hardware.running:
        if process.checkpoint:
            life.fail("lost-work", f"{server.name} shuts down before {process.name} has saved")
    hardware.terminate_jobs(includes_supervisors=True)


@operation("job-faults", 2, job=JOBS, order=_ORDERS)
def reboot(life: Cluster, job: str, order: str) -> None:
    """Reboot the server of a running job cleanly, with the signals in this order."""
    server, _ = life.process(job)
    _reboot(life, life.running(server.name), order)


def _reboot(life: Cluster, server: Server, order: str) -> None:
    goes_offline = order == "offline" and not life.network.isolated
    if goes_offline:
        operations.isolate(life, server.name)
    shut_down(life, server, order)
    server.power_off()
    if goes_offline:
        operations.heal(life)
    wait(life, 1)
    life.start(server)
    wait(life, 3)


@operation("job-faults", 1, job=JOBS, hours=(3, 12))
def outage(life: Cluster, job: str, hours: int) -> None:
    """Cut all power for hours. At boot, a service opens the job's GPU before the agent starts."""
    server, process = life.process(job)
    for name in life.servers:
        with suppress(Skip):
            operations.power_off(life, name)
    life.loop.skip(hours * _HOUR_SECONDS)
    for other in life.servers.values():
        other.power_on()
    server.hardware.open_by_service(process.gpus)
    for name in life.servers:
        operations.up(life, name)
    wait(life, 12)
    server.hardware.open_by_service(())


@operation("job-faults", 1, job=JOBS, hours=(-3, 3))
def step_clock(life: Cluster, job: str, hours: int) -> None:
    """Step the wall clock by which a job's server dates its jobs, as a suspend or NTP does."""
    server, _ = life.process(job)
    server.job_clock_offset_seconds += hours * _HOUR_SECONDS
    wait(life, 3)


@operation("job-faults", 2, job=JOBS, during=("stop", "migration"))
def finish_during(life: Cluster, job: str, during: str) -> None:
    """Let a job succeed just before the signal of a stop or a migration reaches it."""
    server, process = life.process(job)
    life.running(server.name)
    others = [other for other in life.servers.values() if other is not server and other.agent]
    process.is_about_to_finish = True
    if during == "stop" or not others:
        operations.stop_job(life, job, server.name)
    else:
        operations.migrate(life, job, others[0].name)
    life.wait_for(lambda: bool(process.end), seconds=6)
    process.is_about_to_finish = False
    wait(life, 2)


@operation(
    "job-faults",
    3,
    job=JOBS,
    during=("stop", "requeue", "preemption", "migration"),
    fault=(*_ORDERS, "power-cut", "agent-kill", "clock-step"),
    seconds=(0.1, 0.7, 1.7),
)
def interrupt(life: Cluster, job: str, during: str, fault: str, seconds: float) -> None:
    """Let a reboot or another fault strike this long after an operation on a job has begun."""
    server, _ = life.process(job)
    life.running(server.name)
    others = [other for other in life.servers.values() if other is not server and other.agent]
    if during == "preemption" and "urgent" not in life.expected.jobs:
        _submit_rival(life, server, "urgent")
        life.loop.sleep(1)
    elif during == "migration" and others:
        operations.migrate(life, job, others[0].name)
    elif during == "requeue" and life.expected.jobs[job].may_restart:
        life.run(server, f"job stop {job} --requeue --no-wait")
    else:
        operations.stop_job(life, job, server.name, options="--no-wait")
    life.loop.sleep(seconds)
    if fault == "clock-step":
        server.job_clock_offset_seconds += 3 * _HOUR_SECONDS
    elif fault == "agent-kill":
        operations.restart(life, server.name, "kill")
    elif fault == "power-cut":
        operations.power_off(life, server.name)
        operations.up(life, server.name)
    else:
        _reboot(life, server, fault)


@operation("job-faults", 2, job=JOBS, rival=_RIVALS)
def contend(life: Cluster, job: str, rival: str) -> None:
    """Submit a job that needs all GPUs of a job's server. An urgent one preempts."""
    server, _ = life.process(job)
    _submit_rival(life, life.running(server.name), rival)
    wait(life, 4 if rival == "urgent" else 0)


@operation("job-faults", 0)
def finish_rivals(life: Cluster) -> None:
    """Let the running jobs of `contend` succeed, so that a later operation finds idle nodes."""
    for rival in _RIVALS:
        with suppress(Skip):
            operations.finish(life, rival)


def _submit_rival(life: Cluster, server: Server, rival: str) -> None:
    if rival in life.expected.jobs:
        raise Skip
    life.expected.jobs[rival] = expected = Job(limit_watts=None, is_pinned=True)
    options = f"--name {rival} --gpus {len(server.hardware.gpus)} --node {server.name}"
    options += " --preemptible" + " --priority 9" * (rival == "urgent")
    expected.is_excused = life.run(server, f"job submit {options} -- true").exit_code != 0

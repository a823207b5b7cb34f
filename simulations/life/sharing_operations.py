"""Small jobs share GPUs with each other, beside a job that needs a whole GPU."""

from contextlib import suppress
from itertools import count

from esnode.model.job_states import OWNED_PHASES
from simulations.life import operations
from simulations.life.cluster import Cluster, Skip
from simulations.life.expectations import Job
from simulations.life.operations import NODES, operation, wait
from simulations.life.server import Server

_ROUNDS = count(1)
_GIGABYTES = (6, 30, 6, 45, 6, 30)


@operation("queue", 1, node=NODES, fault=("none", "agent-kill", "partition", "migration", "stop"))
def share_gpus(life: Cluster, node: str, fault: str) -> None:
    """Submit shared jobs on all nodes. The invariants judge their starts."""
    server = life.running(node)
    prefix = f"small{next(_ROUNDS)}"
    logins = [server, *(other for other in life.servers.values() if other.agent)]
    for number, gigabytes in enumerate(_GIGABYTES):
        options = f"--gpu-memory {gigabytes}GB --shared --preemptible"
        _submit(life, logins[number % len(logins)], f"{prefix}-{number}", options)
        if number == 3:
            _submit(life, server, f"{prefix}-whole", "--preemptible")
    wait(life, 4)
    with suppress(Skip):
        _disturb(life, server, f"{prefix}-0", fault)
    wait(life, 8)

    def is_any_left() -> bool:
        agents = [other.agent for other in life.servers.values() if other.agent]
        jobs = (job for agent in agents for job in agent.work.job_table.held(*OWNED_PHASES))
        return any(job.name.startswith(prefix) for job in jobs)

    for other in life.servers.values():
        if other.agent and is_any_left() and not life.violations:
            life.run(other, f"job cancel {prefix}-*")
            life.wait_for(lambda: not is_any_left(), seconds=7)


def _submit(life: Cluster, server: Server, name: str, options: str) -> None:
    # The operation cancels every job, whether or not the job has had its turn.
    life.expected.jobs[name] = Job(limit_watts=None, is_excused=True, is_stop_requested=True)
    if server.agent:
        life.run(server, f"job submit --name {name} --gpus 1 {options} -- true")
    life.loop.sleep(0.5)


def _disturb(life: Cluster, server: Server, job: str, fault: str) -> None:
    if fault == "agent-kill":
        operations.restart(life, server.name, "kill")
    elif fault == "partition":
        operations.isolate(life, server.name)
        wait(life, 8)
        operations.heal(life)
    elif fault != "none" and server.agent:
        life.run(server, f"job {'migrate' if fault == 'migration' else 'stop'} {job}")

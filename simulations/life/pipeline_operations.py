"""Jobs wait for other jobs, or for their `--at-most`. The checks look only at the processes."""

from collections.abc import Callable
from contextlib import suppress
from itertools import count, cycle

from esnode.jobs.model.records import Result
from esnode.model.job_states import OWNED_PHASES, Phase
from simulations.life import operations
from simulations.life.cluster import Cluster, Skip
from simulations.life.expectations import Job
from simulations.life.hardware import Process
from simulations.life.maintenance_operations import drain, undrain
from simulations.life.operations import NODES, operation, wait
from simulations.life.server import Server

_START_SECONDS = 45
"""A job starts this soon after its reason to wait has ended, even just after a fault."""
_EVENT_SECONDS = 6
_RUNS = 5
_AT_MOST = 2
_ROUNDS = count(1)


@operation(
    "pipelines",
    1,
    node=NODES,
    end=("success", "failure", "cancel"),
    fault=("none", "agent-kill", "partition", "move", "stop", "drain", "recover", "recover-first"),
)
def pipeline(life: Cluster, node: str, end: str, fault: str) -> None:
    """Submit a job elsewhere, and on a node one job with --after and one with --after-any."""
    jobs = _Jobs(life, node)
    first = jobs.submit(jobs.others[0], "first", "")
    life.wait_for(lambda: bool(jobs.running()), seconds=_START_SECONDS)
    wait(life, 2)
    strict = jobs.submit(jobs.login, "strict", f"--gpus 1 --after {first}")
    lenient = jobs.submit(jobs.login, "lenient", f"--after-any {first}")
    wait(life, _EVENT_SECONDS)
    with suppress(Skip):
        jobs.disturb(fault, first)
    if early := jobs.started() & {strict, lenient}:
        life.fail("early-start", f"{sorted(early)} started before the end of {first}")
    life.wait_for(lambda: first in jobs.running(), seconds=_START_SECONDS)
    if jobs.end(first, end):
        due = {strict, lenient} if end == "success" else {lenient}
        jobs.expect(lambda: due <= jobs.started(), f"{sorted(due)} still wait for {first}")
        if end != "success":
            jobs.expect(lambda: jobs.has_failed(strict), f"{strict} still waits for {first}")
            if strict in jobs.started():
                life.fail("early-start", f"{strict} started although {first} did not succeed")
    jobs.clear()


@operation(
    "pipelines",
    1,
    node=NODES,
    gpus=(0, 1),
    fault=("none", "agent-kill", "agent-down", "both-down", "move", "drain"),
)
def limited_sweep(life: Cluster, node: str, gpus: int, fault: str) -> None:
    """Submit runs with --at-most on all nodes, behind two that fit none. End them one by one."""
    jobs = _Jobs(life, node)
    options = f"--gpus {gpus} --at-most {_AT_MOST}"
    jobs.submit(jobs.login, "too-wide", f"--gpus 16 --force --at-most {_AT_MOST}")
    jobs.submit(jobs.login, "no-node", f"--node absent --force --at-most {_AT_MOST}")
    servers = cycle([jobs.login, *jobs.others])
    runs = {jobs.submit(next(servers), f"run{number}", options) for number in range(_RUNS)}
    finished: set[str] = set()

    def is_full() -> bool:
        if len(jobs.running()) > _AT_MOST and jobs.is_undisturbed():
            life.fail("at-most", f"{jobs.running()} run at once, with --at-most {_AT_MOST}")
        return len(jobs.running()) >= min(_AT_MOST, len(runs - finished))

    for turn in range(_RUNS):
        jobs.expect(is_full, f"only {jobs.running()} run, with --at-most {_AT_MOST}")
        life.wait_for(lambda: is_full() and False, seconds=_EVENT_SECONDS)
        if turn == 0 and jobs.running():
            with suppress(Skip):
                jobs.disturb(fault, jobs.running()[0])
            is_full()
        if not (running := jobs.running()) or not jobs.end(running[0], "success"):
            break
        finished.add(running[0])
    jobs.clear()


class _Jobs:
    """The jobs of one operation, in a cluster that is otherwise idle."""

    def __init__(self, life: Cluster, node: str) -> None:
        self._life = life
        self._prefix = f"line{next(_ROUNDS)}"
        self._ids: dict[str, str] = {}
        self.login = life.running(node)
        self.others = [server for server in life.servers.values() if server is not self.login]
        agents = [server.agent for server in life.servers.values()]
        if not all(agent and not agent.work.job_table.held(*OWNED_PHASES) for agent in agents):
            raise Skip
        if not self.others or life.unrecovered or life.expected.drained:
            raise Skip
        if not self.is_undisturbed():
            raise Skip
        self._is_comparable = True
        self._drained = ""
        self.unrunnable: set[str] = set()
        """The IDs of the jobs that were forced into the queue."""

    def is_undisturbed(self) -> bool:
        """Whether every node may start jobs, and sees every other node."""
        life = self._life
        for server in life.servers.values():
            agent = server.agent
            if agent is None or server.old_version or not agent.work.gate.is_open:
                return False
            seen = {peer.name for peer in agent.migration.peers.others() if peer.is_live}
            if seen != life.servers.keys() - {server.name}:
                return False
        return not (life.network.isolated or life.network.udp_blocked)

    def submit(self, server: Server, role: str, options: str) -> str:
        name = f"{self._prefix}-{role}"
        # `expect` says which jobs must run. The others are cancelled, or fail without a start.
        self._life.expected.jobs[name] = Job(
            limit_watts=None, is_excused=True, has_predecessor="--after " in options
        )
        command = f"job submit --name {name} --preemptible --json {options} -- true"
        self._ids[name] = self._life.run(server, command).document.get("id", "")
        self._is_comparable &= bool(self._ids[name])
        if "--force" in options:
            self.unrunnable.add(self._ids[name])
        self._life.loop.sleep(0.2)
        return name

    def _processes(self) -> list[Process]:
        servers = (*self._life.servers.values(), *self._life.destroyed.values())
        processes = (process for one in servers for process in one.hardware.processes.values())
        return [process for process in processes if process.name in self._ids]

    def started(self) -> set[str]:
        return {process.name for process in self._processes()}

    def running(self) -> list[str]:
        return sorted(process.name for process in self._processes() if not process.end)

    def has_failed(self, name: str) -> bool:
        agents = [server.agent for server in self._life.servers.values() if server.agent]
        jobs = (job for agent in agents for job in agent.work.job_table.held(Phase.ENDED))
        return any(job.name == name and job.result is Result.FAILED for job in jobs)

    def end(self, name: str, how: str) -> bool:
        """End a job; return False if other events have kept it from running."""
        if name not in self.running():
            self._is_comparable = False
            return False
        server, process = self._life.process(name)
        if how == "cancel":
            self._life.expected.jobs[name].is_stop_requested = True
            return self._life.run(server, f"job cancel {self._ids[name]}").exit_code == 0
        (server.hardware.finish if how == "success" else server.hardware.fail)(process)
        return True

    def disturb(self, fault: str, running: str) -> None:
        """Cause a fault, which strikes either the login node or a running job."""
        life, login = self._life, self.login
        if fault == "agent-kill":
            operations.restart(life, login.name, "kill")
        elif fault in ("agent-down", "both-down"):
            self._pause_agent_of(running, restarts_others=fault == "both-down")
        elif fault == "partition":
            operations.isolate(life, login.name)
            wait(life, 70)  # longer than a predecessor may be missing from nodes that all answer
            operations.heal(life)
        elif fault == "move":
            server, _ = life.process(running)
            to = next(other for other in (login, *self.others) if other is not server)
            operations.migrate(life, running, to.name)
        elif fault == "stop":
            server, _ = life.process(running)
            life.expected.jobs[running].is_stop_requested = True
            life.run(server, f"job stop {self._ids[running]}")
            wait(life, _EVENT_SECONDS)
            life.run(server, f"job resume {self._ids[running]}")
        elif fault == "drain":
            self._drain()
        elif fault == "recover":
            self._lose(login)
        elif fault == "recover-first":
            self._lose(life.process(running)[0])
        wait(life, 2 * _EVENT_SECONDS)

    def _pause_agent_of(self, running: str, *, restarts_others: bool) -> None:
        """Stop a running job's agent for a while, as for an upgrade. Its jobs keep their places."""
        life = self._life
        server, _ = life.process(running)
        before = set(self.running())
        operations.down(life, server.name, "stop")
        for other in (self.login, *self.others) if restarts_others else ():
            if other is not server:
                operations.restart(life, other.name, "stop")
        wait(life, _START_SECONDS)
        if len(self.running()) > max(_AT_MOST, len(before)):
            life.fail("at-most", f"{self.running()} run at once, while {server.name} is silent")
        operations.up(life, server.name)

    def _lose(self, server: Server) -> None:
        life = self._life
        if len(self.others) < 2:
            raise Skip
        operations.destroy(life, server.name, "server")
        self.login, *self.others = (one for one in (self.login, *self.others) if one is not server)
        wait(life, 20)
        operations.recover(life, self.login.name)
        self._is_comparable &= not life.unrecovered

    def _drain(self) -> None:
        """Drain the login node while the other nodes have no free GPU."""
        agent = self.login.agent
        assert agent is not None
        fillers = [
            self.submit(server, f"filler-{server.name}-{index}", f"--gpus 1 --node {server.name}")
            for server in self.others
            for index in range(len(server.hardware.gpus))
        ]
        wait(self._life, _EVENT_SECONDS)
        drain(self._life, self.login.name)
        self._drained = self.login.name
        table = agent.work.job_table
        self.expect(
            lambda: all(job.id in self.unrunnable for job in table.held(Phase.QUEUED)),
            "a waiting job blocks a drain",
        )
        for name in fillers:
            self._life.expected.jobs[name].is_stop_requested = True
            self._life.run(self.login, f"job cancel {self._ids.pop(name)}")

    def expect(self, condition: Callable[[], bool], violation: str) -> None:
        """Fail unless the condition comes true soon, or other events explain why it does not."""
        if self._life.wait_for(condition, seconds=_START_SECONDS):
            return
        self._is_comparable &= self.is_undisturbed() and not self._waits_for_resources()
        if self._is_comparable:
            self._life.fail("starvation", violation)

    def _waits_for_resources(self) -> bool:
        """Whether a job is kept from starting by something else, such as heat or a low budget."""
        for server in self._life.servers.values():
            waits = server.agent.work.waits if server.agent else {}
            for job_id, reasons in waits.items():
                is_own_reason = reasons[0].startswith(("waits for ", "--at-most "))
                is_own_reason |= job_id in self.unrunnable
                if job_id in self._ids.values() and not is_own_reason:
                    return True
        return False

    def clear(self) -> None:
        """Cancel what is left, so that no later step finds a job in its way."""
        life = self._life
        if life.violations:
            return
        life.trace("every wait was checked" if self._is_comparable else "other events interfered")
        for name, job_id in reversed(self._ids.items()):
            if job_id and not life.expected.jobs[name].has_finished:
                life.expected.jobs[name].is_stop_requested = True
                life.run(self.login, f"job cancel {job_id}")
        if self._drained:
            with suppress(Skip):
                undrain(life, self._drained, self._drained)

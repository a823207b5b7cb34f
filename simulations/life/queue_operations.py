"""Several users compete for the GPUs. The starts are compared with a central queue's.

The users share the agent's uid, and differ only in the name that their jobs carry.
"""

from collections import Counter
from collections.abc import Container
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from itertools import count, cycle
from math import inf

from cluster.base.structs import replace
from esnode.agent.api.control_socket import Caller
from esnode.jobs.migration.admission import JobAdmission
from esnode.jobs.model.job import Owner
from esnode.jobs.placement.local_scheduler import LocalScheduler
from esnode.jobs.placement.rules.filters import MARGIN_CELSIUS_MIN
from esnode.model.job_states import OWNED_PHASES
from simulations.life import maintenance_operations, operations
from simulations.life.cluster import Cluster, Skip
from simulations.life.expectations import Job
from simulations.life.hardware import Process
from simulations.life.operations import NODES, operation, wait
from simulations.life.sandbox import patch
from simulations.life.server import Server

_START_SECONDS = 7
"""A job starts this soon after its turn has come."""
_RECOVERY_SECONDS = 15
_CLAIM_SECONDS = 45
"""A job that must leave claims GPUs again this soon after a fault."""
_MOVE_SECONDS = 20
_PREFIX = "user-"
_ROUNDS = count(1)


@dataclass(kw_only=True)
class _Submission:
    name: str
    user: str
    gpu_count: int
    priority: int = 4


@operation(
    "queue",
    1,
    node=NODES,
    change=("none", "submission-order", "gpu-limit", "reprioritize", "cancel"),
    fault=("none", "none", "agent-kill", "partition"),
)
def crowd(life: Cluster, node: str, change: str, fault: str) -> None:
    """Queue a sweep on a node, and two other users' jobs elsewhere; then end jobs one by one."""
    server = life.running(node)
    queue = _CentralQueue(life)
    if not _shares_one_queue(life):
        raise Skip
    sweeper, owner_of_wide, student = queue.users
    others = cycle([other for other in life.servers.values() if other is not server] or [server])
    for _ in range(sum(queue.capacity.values())):
        queue.submit(server, sweeper, 1)
    queue.check_starts()
    for _ in range(3):
        queue.submit(server, sweeper, 1)
    queue.submit(next(others), owner_of_wide, len(server.hardware.gpus))
    queue.submit(next(others), student, 1)
    queue.submit(next(others), student, 1)
    queue.change(next(others), change)
    wait(life, 2)
    for turn in range(4):
        if turn == 1 and fault != "none":
            _disturb(life, queue, server, fault)
        queue.finish_oldest()
        queue.check_starts()
    queue.clear(server)


@operation("queue", 1, node=NODES, fault=("none", "agent-kill"))
def backfill(life: Cluster, node: str, fault: str) -> None:
    """Let a short job use the GPUs that a wide one holds, change its limit, and wait for it."""
    server = life.running(node)
    gpu_count = len(server.hardware.gpus)
    if not _shares_one_queue(life):
        raise Skip
    queue = _CentralQueue(life)
    early, owner_of_wide, student = queue.users
    login = next((other for other in life.servers.values() if other is not server), server)
    first = queue.submit(server, early, 1, f"--node {server.name} --time 4h")
    queue.check_starts({first})
    wide = queue.submit(login, owner_of_wide, gpu_count, f"--node {server.name}")
    queue.submit(login, student, 1, f"--node {server.name} --time 5h")
    short = queue.submit(login, student, 1, f"--node {server.name} --time 30m")
    if gpu_count == 1:  # a job of one GPU holds none
        queue.check_starts(set())
        queue.clear(server)
        return
    queue.check_starts({short})
    wait(life, 2)
    queue.expect(login, f"job time +1h --user {student}", 0)
    if fault != "none":
        _disturb(life, queue, server, fault)
    queue.expect(login, f"job time +3h {short}", 1)
    queue.finish_oldest()
    queue.finish_oldest()
    queue.check_starts({wide})
    queue.expect(login, f"job wait {first} {short}", 0)
    queue.clear(server)


@operation("queue", 1, node=NODES, fault=("none", "agent-kill", "partition"))
def drain_crowded(life: Cluster, node: str, fault: str) -> None:
    """Drain a node of a full cluster. The next free GPU goes to its job, and not to the queue."""
    server = life.running(node)
    others = [other for other in life.servers.values() if other is not server]
    if not others or life.expected.drained or not _shares_one_queue(life):
        raise Skip
    queue = _CentralQueue(life)
    owner, filler, student = queue.users
    leaving = queue.submit(server, owner, 1, "--priority 8 --preemptible")
    life.expected.jobs[leaving].may_restart = True
    queue.check_starts({leaving})
    fillers = {queue.submit(server, filler, 1) for _ in range(sum(queue.capacity.values()) - 1)}
    queue.check_starts(fillers)
    queue.submit(server, student, 1, "--priority 1")
    queue.check_drain(leaving, fault)
    life.expected.jobs[leaving].is_stop_requested = True
    queue.clear(server)


def _shares_one_queue(life: Cluster) -> bool:
    """Whether every node is reachable, and may be sent jobs. An agent before 0.13.0 may not."""
    return not life.network.isolated and all(
        server.agent and not server.old_version for server in life.servers.values()
    )


def _disturb(life: Cluster, queue: _CentralQueue, server: Server, fault: str) -> None:
    """A fault may cost order while it lasts, but not afterwards."""
    if fault == "agent-kill":
        operations.restart(life, server.name, "kill")
    else:
        with suppress(Skip):
            operations.isolate(life, server.name)
            wait(life, 8)
            queue.finish_oldest()
            wait(life, 4)
            operations.heal(life)
    wait(life, _RECOVERY_SECONDS)
    queue.forget_started()


class _CentralQueue:
    """What one scheduler that sees all hardware would start. It shares no code with the agents."""

    def __init__(self, life: Cluster) -> None:
        self._life = life
        number = next(_ROUNDS)
        self.users = [f"{_PREFIX}{name}{number}" for name in ("ada", "bob", "cy")]
        self.capacity = {name: len(server.hardware.gpus) for name, server in life.servers.items()}
        self._jobs: dict[str, _Submission] = {}
        self._waiting: list[_Submission] = []
        """In submission order."""
        self._is_fair = True
        self._gpu_limits: dict[str, int] = {}
        self._is_comparable = True
        """False once anything but this operation affects which jobs can start."""

    def submit(self, server: Server, user: str, gpu_count: int, options: str = "") -> str:
        job = _Submission(name=f"{user}-{len(self._jobs)}", user=user, gpu_count=gpu_count)
        # `check_starts` says which jobs must run. The others are cancelled.
        self._life.expected.jobs[job.name] = Job(
            limit_watts=None, may_restart=False, is_excused=True
        )
        self._jobs[job.name] = job
        self._waiting.append(job)
        _accept_simulated_users()

        async def owner_of(caller: Caller) -> Owner:
            return Owner(uid=caller.uid, gid=caller.gid, user=user)

        original = patch("esnode.agent.api.routes.jobs:owner_of", owner_of)
        command = f"job submit --name {job.name} --gpus {gpu_count} {options} -- true"
        self._expect_success(self._life.run(server, command).exit_code)
        patch("esnode.agent.api.routes.jobs:owner_of", original)
        self._life.loop.sleep(0.2)
        return job.name

    def expect(self, server: Server, command: str, exit_code: int) -> None:
        """Run a command whose result is known unless other events interfere."""
        self._note_interference()
        if self._is_comparable and not self._life.violations:
            result = self._life.run(server, command).exit_code
            self._note_interference()
            if result != exit_code and self._is_comparable:
                self._life.fail("queue-command", f"`{command}` exits with {result}")

    def change(self, server: Server, change: str) -> None:
        sweeper, _, student = self.users
        if change == "submission-order":
            self._is_fair = False
            self._sign(server, "job limits --order submission")
        elif change == "gpu-limit":
            self._gpu_limits[student] = 1
            self._sign(server, f"job limits --user {student} --gpus 1")
        elif change == "reprioritize":
            job = [job for job in self._waiting if job.user == sweeper][-1]
            job.priority = 6
            command = f"job priority 6 --user {sweeper} *-{job.name.rpartition('-')[2]}"
            self._expect_success(self._life.run(server, command).exit_code)
        elif change == "cancel":
            self._waiting = [job for job in self._waiting if job.user != sweeper]
            command = f"job cancel --user {sweeper} --state queued"
            self._expect_success(self._life.run(server, command).exit_code)

    def _sign(self, server: Server, command: str) -> None:
        try:
            self._expect_success(self._life.sign(server, command).exit_code)
        except Skip:
            self._is_comparable = False
        servers = self._life.servers.values()
        if not self._life.wait_for(lambda: all(map(self._life.is_current, servers)), seconds=10):
            self._is_comparable = False

    def _expect_success(self, exit_code: int) -> None:
        self._note_interference()
        if exit_code and self._is_comparable:
            self._life.fail("queue-command", f"a command of the queue exits with {exit_code}")

    def _processes(self) -> list[tuple[Server, Process]]:
        """Return the users' processes, including those that have ended, in order of their start."""
        processes = [
            (server, process)
            for server in self._life.servers.values()
            for process in server.hardware.processes.values()
            if process.name in self._jobs
        ]
        return sorted(processes, key=lambda pair: pair[1].started_seconds)

    def finish_oldest(self) -> None:
        for server, process in self._processes():
            if not process.end:
                server.hardware.finish(process)
                return

    def forget_started(self) -> None:
        started = {process.name for _, process in self._processes()}
        self._waiting = [job for job in self._waiting if job.name not in started]

    def _note_interference(self) -> None:
        life = self._life
        for server in life.servers.values():
            if not is_at_the_queues_disposal(server, self._jobs) or life.network.udp_blocked:
                self._is_comparable = False
            elif server.agent is not None:
                peers = server.agent.migration.peers.others()
                known = {peer.name for peer in peers if peer.is_live and peer.is_healthy}
                self._is_comparable &= known == life.servers.keys() - {server.name}

    def _due(self) -> set[str]:
        """Return the waiting jobs that start now."""
        waiting = {job.name: job for job in self._waiting}
        free = Counter(self.capacity)
        held: Counter[str] = Counter()
        last_starts: dict[str, float] = {}
        for server, process in self._processes():
            job = self._jobs[process.name]
            if job.name not in waiting:
                last_starts[job.user] = process.started_seconds
                free[server.name] -= 0 if process.end else job.gpu_count
                held[job.user] += 0 if process.end else job.gpu_count

        def place(job: _Submission) -> tuple[float, ...]:
            fairness = (held[job.user], last_starts.get(job.user, -inf)) if self._is_fair else ()
            return -job.priority, *fairness, self._waiting.index(job)

        due = set()
        for turn in range(len(waiting)):
            job = waiting.pop(min(waiting.values(), key=place).name)
            if held[job.user] + job.gpu_count > self._gpu_limits.get(job.user, inf):
                continue
            fitting = [name for name in free if free[name] >= job.gpu_count]
            name = min(fitting, key=free.__getitem__) if fitting else free.most_common(1)[0][0]
            if fitting:
                due.add(job.name)
            free[name] = max(0, free[name] - job.gpu_count)
            held[job.user] += job.gpu_count
            last_starts[job.user] = self._life.now + turn
        return due

    def check_starts(self, due: set[str] | None = None) -> None:
        """Exactly the jobs whose turn has come start, and soon."""
        due = self._due() if due is None else due
        earlier = self._jobs.keys() - {job.name for job in self._waiting}
        earlier &= {process.name for _, process in self._processes()}

        def started() -> set[str]:
            self._note_interference()
            return {process.name for _, process in self._processes()} - earlier

        self._life.wait_for(lambda: len(started()) >= max(1, len(due)), seconds=_START_SECONDS)
        if (early := sorted(started() - due)) and self._is_comparable:
            self._life.fail("queue-order", f"{early} started, but the turn is of {sorted(due)}")
        elif (late := sorted(due - started())) and self._is_comparable:
            self._life.fail("starvation", f"{late} still wait, although their GPUs are free")
        self.forget_started()

    def check_drain(self, leaving: str, fault: str) -> None:
        """Drain the node of a job, and end a job elsewhere. Only that job may start then."""
        life = self._life
        running = [(server, process) for server, process in self._processes() if not process.end]
        source = next((server for server, process in running if process.name == leaving), None)
        ending = next((pair for pair in running if pair[0] is not source), None)
        if source is None or ending is None or life.violations:
            return
        self._note_interference()
        try:
            maintenance_operations.drain(life, source.name)
        except Skip:
            return
        if fault == "agent-kill":
            operations.restart(life, source.name, "kill")
        elif fault == "partition":
            with suppress(Skip):
                operations.isolate(life, source.name)
                wait(life, 8)
                operations.heal(life)
        wait(life, 4 if fault == "none" else _CLAIM_SECONDS)
        is_comparable = self._is_comparable
        before = len(self._processes())
        if not ending[1].end:
            ending[0].hardware.finish(ending[1])
        life.wait_for(lambda: len(self._processes()) > before, seconds=_MOVE_SECONDS)
        started = [process.name for _, process in self._processes()[before:]]
        with suppress(Skip):
            maintenance_operations.undrain(life, source.name, source.name)
        wait(life, 2)
        self._note_interference()
        if is_comparable and self._is_comparable and started != [leaving]:
            life.fail("queue-order", f"{started} got the freed GPU, but {leaving} must leave")

    def clear(self, server: Server) -> None:
        """Cancel the users' jobs, and restore the default order."""
        life = self._life
        if life.violations:
            return
        life.trace("every start was compared" if self._is_comparable else "other events interfered")

        def is_any_left() -> bool:
            agents = [other.agent for other in life.servers.values() if other.agent]
            tables = [agent.work.job_table for agent in agents]
            return any(
                job.name in self._jobs for table in tables for job in table.held(*OWNED_PHASES)
            )

        for attempt in range(3):
            if is_any_left():
                if attempt and self._is_comparable:
                    life.fail("queue-command", "a job has survived the cancellation of all jobs")
                life.run(server, f"job cancel --user {','.join(self.users)}")
                life.wait_for(lambda: not is_any_left(), seconds=_START_SECONDS)
        if not self._is_fair:
            self._sign(server, "job limits --order fair")


def is_at_the_queues_disposal(server: Server, jobs: Container[str]) -> bool:
    """Whether a server has only these jobs, a true clock, and no GPU that it may not use."""
    if server.agent is None or server.job_clock_offset_seconds or server.clock_offset_seconds:
        return False
    work = server.agent.work
    scheduler = work.deps.scheduler
    assert isinstance(scheduler, LocalScheduler)
    if (
        work.snapshot is None
        or not scheduler.queue.cluster.starts_jobs()
        or server.hardware.background_ratio
    ):
        return False
    gpus = scheduler.machine(work.job_table, work.snapshot, work.unix_now()).gpus
    is_usable = [
        gpu.is_up and gpu.is_taking_work and (gpu.margin_celsius or inf) > MARGIN_CELSIUS_MIN
        for gpu in gpus
    ]
    has_other_jobs = any(job.name not in jobs for job in work.job_table.held(*OWNED_PHASES))
    return sum(is_usable) == len(server.hardware.gpus) and not has_other_jobs


@cache
def _accept_simulated_users() -> None:
    """Let the users exist on every server."""

    def why_not_as(admission: JobAdmission, owner: Owner) -> str:
        is_simulated = owner.user.startswith(_PREFIX)
        return str(original(admission, replace(owner, user="") if is_simulated else owner))

    original = patch("esnode.jobs.migration.admission:JobAdmission.why_not_as", why_not_as)

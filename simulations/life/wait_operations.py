"""A user waits for a sweep. The wait's result is compared with what the processes did."""

import re
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count, cycle

from esnode.model.job_states import OWNED_PHASES
from simulations.life import operations
from simulations.life.cluster import Cluster, Outcome, Skip
from simulations.life.expectations import Job
from simulations.life.operations import NODES, operation, wait
from simulations.life.sandbox import patch
from simulations.life.server import Server

_RUNS = 3
_EVENT_SECONDS = 6
"""The time between two events, in which a backup is stored and a wait can poll."""
_LATE_SECONDS = 30
"""A wait ends this soon after its last job."""
_STUCK_SECONDS = 90
"""If no job has run for this long, other events of the life keep the sweep from running."""
_ROUNDS = count(1)


class _WaitAbandoned(BaseException):
    """Leaves the waiting command, as a signal would."""


@operation(
    "sweeps",
    1,
    node=NODES,
    selection=("name", "pattern", "me", "ids"),
    failure=("none", "early", "last"),
    fault=("none", "idle-node-down", "move", "move-and-down", "agent-kill", "recover"),
)
def sweep(life: Cluster, node: str, selection: str, failure: str, fault: str) -> None:
    """Submit runs of one name on several nodes, and wait while they end, move and lose nodes."""
    login = life.running(node)
    agents = [server.agent for server in life.servers.values()]
    if life.network.isolated or life.network.udp_blocked or life.unrecovered:
        raise Skip
    if not all(agent and not agent.work.job_table.held(*OWNED_PHASES) for agent in agents):
        raise Skip
    runs = _Sweep(life, login)
    others = [server for server in life.servers.values() if server is not login]
    if fault == "idle-node-down" and others:
        operations.down(life, others.pop().name, "stop")
        wait(life, 3)
    runs.submit([*others, login])
    wait(life, _EVENT_SECONDS)
    if failure == "early":
        runs.end_one(is_failure=True)
        wait(life, _EVENT_SECONDS)

    faults: dict[str, list[Callable[[], None]]] = {
        "move": [runs.move_to_login],
        "move-and-down": [runs.move_to_login, runs.stop_source],
        "agent-kill": [partial(operations.restart, life, login.name, "kill")],
        "recover": [runs.destroy_a_node, partial(operations.recover, life, login.name)],
    }
    outcome = runs.wait_during(selection, faults.get(fault, []), is_last_failure=failure == "last")
    runs.check(outcome, covers_other_jobs=selection == "me")
    runs.clear()


class _Sweep:
    """The runs of one sweep. They share a name, and their command's argument is their label."""

    def __init__(self, life: Cluster, login: Server) -> None:
        self._life = life
        self._login = login
        self._name = f"sweep{next(_ROUNDS)}"
        self._ids: dict[str, str] = {}
        """By label."""
        self._source: Server | None = None
        self._last_event_seconds = life.now
        self._has_lost_a_node = False

    def submit(self, servers: list[Server]) -> None:
        for number, server in zip(range(_RUNS), cycle(servers)):
            label = f"{self._name}-{number}"
            self._life.expected.jobs[label] = Job(limit_watts=None, is_excused=True)
            command = f"job submit --name {self._name} --preemptible --json -- true {label}"
            if job_id := self._life.run(server, command).document.get("id"):
                self._ids[label] = job_id
            self._life.loop.sleep(0.2)

    def _unfinished(self) -> list[str]:
        jobs = self._life.expected.jobs
        return [key for key in self._ids if not (jobs[key].has_finished or jobs[key].has_failed)]

    def _running(self) -> list[tuple[str, Server]]:
        """Return the labels and servers of the running runs, the login node's first."""
        running = [
            (process.name, server)
            for server in self._life.servers.values()
            for process in server.hardware.running
            if process.name in self._ids and server.agent
        ]
        return sorted(running, key=lambda pair: pair[1] is not self._login)

    def end_one(self, *, is_failure: bool) -> bool:
        for label, _ in self._running():
            server, process = self._life.process(label)
            (server.hardware.fail if is_failure else server.hardware.finish)(process)
            return True
        return False

    def move_to_login(self) -> None:
        for label, server in self._running():
            if server is not self._login:
                self._source = server
                command = f"migrate {self._ids[label]} --to {self._login.name} --no-wait"
                self._life.run(server, command)
                return

    def stop_source(self) -> None:
        agent = self._source.agent if self._source else None
        if self._source and agent and not agent.work.job_table.held(*OWNED_PHASES):
            operations.down(self._life, self._source.name, "kill")

    def destroy_a_node(self) -> None:
        for _, server in self._running():
            if server is not self._login:
                operations.destroy(self._life, server.name, "server")
                self._has_lost_a_node = True
                return

    def wait_during(
        self, selection: str, faults: list[Callable[[], None]], *, is_last_failure: bool
    ) -> Outcome | None:
        """Run the wait. In its pauses, cause the faults and then end the runs, one by one."""
        life = self._life
        due = deque(faults)
        real_sleep = time.sleep
        self._last_event_seconds = life.now

        def sleep(seconds: float) -> None:
            patch("time:sleep", real_sleep)  # an event's own command may sleep too
            real_sleep(seconds)
            quiet_seconds = life.now - self._last_event_seconds
            if quiet_seconds >= _EVENT_SECONDS and due:
                with suppress(Skip):
                    due.popleft()()
                self._last_event_seconds = life.now
            elif quiet_seconds >= _EVENT_SECONDS:
                is_last = len(self._unfinished()) == 1
                if self.end_one(is_failure=is_last and is_last_failure):
                    self._last_event_seconds = life.now
                elif quiet_seconds > (_STUCK_SECONDS if self._unfinished() else _LATE_SECONDS):
                    raise _WaitAbandoned
            patch("time:sleep", sleep)

        ids = " ".join(self._ids.values())
        words = {"name": self._name, "pattern": f"{self._name}*", "me": "--me", "ids": ids}
        patch("time:sleep", sleep)
        try:
            return life.run(self._login, f"job wait {words[selection]}")
        except _WaitAbandoned:
            return None
        finally:
            patch("time:sleep", real_sleep)

    def check(self, outcome: Outcome | None, *, covers_other_jobs: bool) -> None:
        """Compare the wait's outcome with the true results. The runs overlap, so all count."""
        life = self._life
        unfinished = self._unfinished()
        failed = [label for label in self._ids if life.expected.jobs[label].has_failed]
        if len(self._ids) < _RUNS or (outcome is None and unfinished):
            life.trace("other events interfered")
        elif outcome is None:
            life.fail("late-wait", f"the wait for {self._name} outlasts its jobs")
        elif outcome.exit_code == 0 and unfinished:
            life.fail("true-wait", f"the wait exits with 0 before the end of {unfinished}")
        elif outcome.exit_code == 0 and failed:
            life.fail("true-wait", f"the wait exits with 0, but {failed} failed")
        elif outcome.exit_code and covers_other_jobs and self._blames_other_job(outcome):
            life.trace("a job of an earlier operation did not succeed")
        elif hidden := [label for label in failed if self._ids[label] not in outcome.output]:
            life.fail("true-wait", f"the wait does not name the failure of {hidden}")
        elif outcome.exit_code and unfinished and self._has_lost_a_node:
            life.trace("a run was lost with its server")
        elif outcome.exit_code and (unfinished or not failed):
            life.fail("refused-wait", f"the wait exits with {outcome.exit_code}: {outcome.error}")
        else:
            life.trace("the wait was true")

    def _blames_other_job(self, outcome: Outcome) -> bool:
        blamed = re.findall(r"\((\w{26})\)(?:: (?!succeeded)| is unknown)", outcome.output)
        return not set(blamed) <= set(self._ids.values())

    def clear(self) -> None:
        """Cancel what is left, so that no later step finds a run in its way."""
        for label in self._unfinished():
            self._life.expected.jobs[label].is_stop_requested = True
            self._life.run(self._login, f"job cancel {self._ids[label]}")

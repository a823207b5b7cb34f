"""The control loop of the scheduler integration. Power capping reads only its cached results.

The scheduler is Slurm or Kubernetes. A node's *power priority* ranks it when the rack's budget is
short, and follows from the classes of its jobs. A *gang* is a job that spans several nodes in
lockstep. *Headroom* says how much of the rack's budget is spare. A job's *own limit* is a GPU power
limit that the job asked for.
"""

import random
from collections.abc import Awaitable, Callable, Iterator
from functools import partial

import structlog
import trio

from cluster.base.rows import printable
from cluster.identity.chains import NodeIdentity
from cluster.migration.causes import Cause
from cluster.status.conditions import Condition, ConditionKind
from esnode.base.clock import unix_seconds
from esnode.base.state_file import StateFile
from esnode.control.guardrails.types import Mode
from esnode.control.schedulers import decisions
from esnode.control.schedulers.dependencies import SchedulerDependencies
from esnode.control.schedulers.evacuation import Evacuator
from esnode.control.schedulers.health import NodeHealth
from esnode.control.schedulers.jobs import JobTable, gpus_by_job
from esnode.control.schedulers.migrator import Migrator
from esnode.control.schedulers.model import Backend, Headroom, SchedulerError, SchedulerTimeout
from esnode.control.schedulers.node_state import NodeStatePublisher
from esnode.control.schedulers.rack import NodeReport, RackCoordinator
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob
from esnode.model.readings.snapshot import Snapshot

log = structlog.get_logger("esnode.scheduler")

_DOUBLINGS_MAX = 3
STEP_SECONDS = 3.0
"""Time between the steps of a migration, and the least time between polls."""


class SchedulerService:
    """Polls the scheduler and acts on the node's conditions.

    On each tick, `observe` updates `health` (the node's conditions) and `jobs` (their GPUs and
    usage) without I/O. The loop in `run` does all I/O: `publisher` drains the node and publishes
    its headroom, `evacuator` chooses the jobs that must leave, and `migrator` moves them. An error
    is stored in `error`, and never reaches power capping.
    """

    def __init__(
        self,
        deps: SchedulerDependencies,
        *,
        describe_own_limit: Callable[[str], str] = lambda job: "",
        is_own_limit_binding: Callable[[str], bool] = lambda gpu: False,
    ) -> None:
        self.deps = deps
        self._rack = RackCoordinator(deps.peers, deps.config.scheduler_drain_ratio)
        self.health = NodeHealth(deps)
        self.publisher = NodeStatePublisher(deps, self._rack)
        self.migrator = Migrator(deps)
        self.evacuator = Evacuator(deps, self.migrator, self._rack)
        self.jobs = JobTable()
        self.describe_own_limit = describe_own_limit
        self.is_own_limit_binding = is_own_limit_binding
        self._timeouts = 0
        """Consecutive timeouts, each of which doubles the time to the next poll."""
        self.error = ""
        """Why the last poll failed."""
        self.polled_unix_seconds: float | None = None
        self._file = StateFile(deps.folder / "jobs.json", JobTable)
        self._priorities = {name: int(number) for name, number in deps.config.scheduler_priorities}
        self._snapshot = Snapshot(taken_at_seconds=0.0, sequence=0)
        self._is_off = deps.config.control_scheduler == Mode.OFF

    @property
    def kind(self) -> str:
        """The `scheduler` setting: `slurm` or `kubernetes`."""
        return self.deps.config.scheduler

    @property
    def backend(self) -> Backend:
        """The client of Slurm or Kubernetes."""
        return self.deps.backend

    def observe(self, snapshot: Snapshot) -> None:
        """Update the conditions and the jobs' usage."""
        self.health.observe(snapshot, self.publisher.node.drain)
        self.jobs.locate(snapshot)
        self.jobs.meter(self._snapshot, snapshot, self.is_own_limit_binding)
        self._snapshot = snapshot

    def priority_of(self, job: SchedulerJob) -> int:
        """Return a job's power priority."""
        return decisions.priority_of(job, self._priorities, self.deps.config.power_priority)

    def power_class(self) -> tuple[int, str]:
        """Return the node's power priority and gang, from the last known jobs."""
        default = self.deps.config.power_priority
        entries = () if self._is_off else self.jobs.running.values()
        gpu_jobs = [entry.job for entry in entries if entry.gpus or entry.job.gpu_count]
        jobs = gpu_jobs or [entry.job for entry in entries]
        priority, gang = decisions.power_class(jobs, self._priorities, default)
        if self.deps.monitor.work.is_any_held:
            # With esnode's own jobs on it, the node does not rank below the default priority.
            priority = min(priority, default)
        return priority, gang

    def gpu_gangs(self) -> dict[str, str] | None:
        """Return the gang of each GPU that is in a gang; None while no job's GPUs are known."""
        if self._is_off:
            return None
        entries = [entry for entry in self.jobs.running.values() if entry.gpus]
        if not entries:
            return None
        return {gpu: entry.job.gang for entry in entries if entry.job.gang for gpu in entry.gpus}

    def is_in_use(self) -> bool:
        """Whether the scheduler has jobs here, or may start some."""
        if self._is_off:
            return False
        return bool(self.jobs.running or self.error) or not self.publisher.node.is_drained

    def answer(self, peer: NodeIdentity, request: None) -> NodeReport:
        """Serve `SCHEDULER_NODE`."""
        is_claiming = self._rack.is_claiming or self.evacuator.is_shedding_load
        return NodeReport(
            name=self.publisher.node.name,
            counts_as_drained=is_claiming or self.publisher.counts_as_drained,
            has_spare_power=self.health.headroom in (None, Headroom.HIGH),
        )

    def conditions(self) -> Iterator[Condition]:
        """Yield what `esnode status` says about the scheduler."""
        name = self.deps.config.scheduler.title()
        publisher = self.publisher
        if self.error:
            text = f"{name} is unavailable, so nothing is drained or migrated: {self.error}"
            yield Condition.of(ConditionKind.SCHEDULER_UNAVAILABLE, printable(text))
            return
        if publisher.node.drain:
            cause = publisher.node.drain
            reason = publisher.wanted_drain(self.health.conditions)
            explanation = reason if reason and reason.cause == cause else cause
            text = f"Drained in {name}: {explanation}"
            yield Condition.of(ConditionKind.SCHEDULER_DRAINED, printable(text))

        # The keys are the conditions' subjects. An empty text means that there is no problem.
        problems = {
            "drain": publisher.drain_problem,
            "headroom": publisher.headroom_problem,
            "state file": self.migrator.file.error,
        }
        for job, obstacle in self.evacuator.blocked.items():
            problems[f"job {job}"] = f"Job {job} {obstacle}"
        if self.health.conditions.operator_drain and self.deps.blocked() and self.is_in_use():
            command = self.deps.backend.drain_command.format(publisher.node.name)
            problems["manual drain"] = f"To finish the drain yourself, run `{command}`"
        for subject, text in problems.items():
            if text:
                yield Condition.of(ConditionKind.SCHEDULER_BLOCKED, printable(text), subject)

    def find(self, job_id: str) -> SchedulerJob:
        """Return a job of this node, or raise `SchedulerError`."""
        if job_id not in self.jobs.running:
            raise SchedulerError(self.error or "the scheduler does not list the job on this node")
        return self.jobs.running[job_id].job

    async def check_migration(self, job: SchedulerJob, cause: Cause, to: str = "") -> str:
        """Return a node with room for the job, or raise `SchedulerError`."""
        self.migrator.check(job, cause)
        if self.error or self.polled_unix_seconds is None:
            raise SchedulerError(self.error or "the scheduler has not answered yet")
        if to and not self.deps.backend.can_choose_destination:
            raise SchedulerError("the scheduler chooses the destination; omit --to")
        return await self.deps.backend.check_migration(job, {to} if to else None)

    async def run(self) -> None:
        """Run until cancelled. Jitter keeps the agents of a cluster out of step."""
        self.jobs = await self._file.load()
        self.migrator.migrations = await self.migrator.file.load()
        interval = self.deps.config.scheduler_interval
        jitter = random.Random()
        next_poll_at = 0.0
        handled_triggers = None
        while True:
            await trio.sleep(min(STEP_SECONDS, interval) * jitter.uniform(0.5, 1.5))
            triggers = self._triggers()
            if trio.current_time() >= next_poll_at or (
                triggers != handled_triggers and not self.error
            ):
                await self._attempt(partial(self._poll, is_urgent=triggers != handled_triggers))
                delay = interval * 2**self._timeouts * jitter.uniform(0.7, 1.2)
                next_poll_at = trio.current_time() + delay
                handled_triggers = triggers
            elif self.migrator.active and not self.error:
                await self._attempt(self.migrator.advance)

    def _triggers(self) -> object:
        """Return a value that changes when a poll should not wait for the interval."""
        reason = self.publisher.wanted_drain(self.health.conditions)
        return reason and reason.cause, set(gpus_by_job(self._snapshot)), len(self.migrator.active)

    async def _attempt(self, step: Callable[[], Awaitable[None]]) -> None:
        """Run a step, and record its failure in `error` instead of raising it."""
        try:
            await step()
            self.error = ""
            self._timeouts = 0
        except SchedulerError as error:
            is_timeout = isinstance(error, SchedulerTimeout)
            self._timeouts = min(self._timeouts + 1, _DOUBLINGS_MAX) if is_timeout else 0
            if str(error) != self.error:
                log.warning("scheduler_unavailable", detail=str(error))
            self.error = str(error)
        except Exception as error:  # an unexpected response must not stop power capping
            log.exception("scheduler_poll_failed")
            self.error = f"unexpected {type(error).__name__}; see the agent's log"

    async def refresh_jobs(self, *, is_urgent: bool) -> None:
        """Read the node's jobs, or raise `SchedulerError`."""
        if not self.publisher.node.name:
            raise SchedulerError(self.error or "the scheduler has not answered yet")
        observed_jobs = frozenset(gpus_by_job(self._snapshot))
        jobs = await self.deps.backend.read_jobs(observed_jobs, is_urgent=is_urgent)
        self.polled_unix_seconds = unix_seconds()
        self.jobs.update(jobs, self.polled_unix_seconds)
        self.jobs.locate(self._snapshot)

    async def _poll(self, *, is_urgent: bool) -> None:
        await self.publisher.refresh()
        self.health.observe(self._snapshot, self.publisher.node.drain)
        await self.publisher.publish(self.health.conditions, self.health.headroom)
        await self.migrator.advance()
        await self.refresh_jobs(is_urgent=is_urgent)
        await self._file.save(self.jobs)
        if not self._is_off:
            # Least important first: a higher number is a lower priority.
            ordered = sorted(
                self.jobs.running.values(), key=lambda entry: -self.priority_of(entry.job)
            )
            await self.evacuator.evacuate(ordered, self.health.conditions, self.publisher.node)
        if not self.migrator.active:
            await self.deps.backend.clean_up(unix_seconds())

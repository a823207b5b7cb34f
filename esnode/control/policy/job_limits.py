"""Applies the power limits that jobs ask for. A limit is persisted before it is written.

Terms:

- A *claim* is one feature's request for a GPU's power limit. The lowest claim applies.
"""

import math
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import field
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from cluster.base.rows import printable
from cluster.base.structs import dataclass
from cluster.status.conditions import Condition, ConditionKind
from esnode.base.state_file import StateFile
from esnode.control.claimed_limits import ClaimedLimits
from esnode.control.executor import ActionExecutor
from esnode.control.guardrails.rules import EVERYTHING
from esnode.control.policy.job_limit_plan import LimitRequest, has_left, plan_limits
from esnode.control.schedulers.model import SchedulerError
from esnode.jobs.inventory.workloads import OWN, Workload
from esnode.jobs.manager import WorkloadManager
from esnode.model.readings.snapshot import Snapshot
from esnode.power.node.controller import PowerController
from esnode.power.plan.arbiter import ClaimSource

if TYPE_CHECKING:
    from esnode.control.schedulers.service import SchedulerService

_LOCAL_JOBS_SECONDS = 5.0
"""Time between looks at the node's own job steps while the scheduler is unreachable."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _SavedLimit:
    """The persisted claim on one GPU."""

    watts: int
    original_watts: int | None
    """The GPU's limit before the claim, if it is known."""
    kind: str
    """With `job`, the `Workload.key` of the claim's owner."""
    job: str


@dataclass(frozen=True, slots=True, kw_only=True)
class _SavedLimits:
    gpus: dict[str, _SavedLimit] = field(default_factory=dict)


class JobLimits:
    """Keeps one claim on each GPU whose only user has asked for a limit.

    After each snapshot, `_plan` collects the requests, `_apply` persists and writes the claims, and
    `_announce` records the outcomes that changed.
    """

    def __init__(
        self,
        state_folder: Path,
        is_enabled: Callable[[], bool],
        *,
        power: PowerController,
        jobs: WorkloadManager,
        scheduler: SchedulerService | None,
        executor: ActionExecutor,
    ) -> None:
        self._is_enabled = is_enabled
        self._power = power
        self._jobs = jobs
        self._scheduler = scheduler
        self._executor = executor
        self._file = StateFile(state_folder / "job-limits.json", _SavedLimits)
        self._claims = ClaimedLimits(power, ClaimSource.JOB, "the job's own power limit")
        self._owners: dict[str, tuple[str, str]] = {}
        """The workload key of each claim, by GPU."""
        self._requests: dict[tuple[str, str], LimitRequest] = {}
        """The current requests, by `Workload.key`."""
        self._announced: dict[tuple[str, str], str] = {}
        """The outcome that was last recorded for each request."""
        self._local_jobs: Collection[str] = ()
        """The scheduler's jobs with a step on this node. Read only while the scheduler is
        unreachable.
        """
        self._local_jobs_seconds = -math.inf
        self._snapshot = Snapshot(taken_at_seconds=0.0, sequence=0)
        self._observed = trio.Event()

    def observe(self, snapshot: Snapshot) -> None:
        """Wake the loop, unless there is no job and no claim."""
        self._snapshot = snapshot
        has_jobs = self._jobs.is_any_held or (self._scheduler and self._scheduler.jobs.running)
        if has_jobs or self._owners or self._requests:
            self._observed.set()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled. Reports started once persisted limits are claimed again."""
        saved = await self._file.load()
        self._claims.report_damaged_file(self._file.damaged_copy)
        for gpu, limit in saved.gpus.items():
            self._claims.resume(gpu, limit.watts, limit.original_watts)
            self._owners[gpu] = limit.kind, limit.job
        await self._claims.write()
        task_status.started()
        while True:
            await self._observed.wait()
            self._observed = trio.Event()
            await self._plan()
            await self._apply()
            await self._announce()

    def describe(self, kind: str, job: str) -> str:
        """Say whether a job's request is applied; empty if it has none."""
        if (request := self._requests.get((kind, job))) is None:
            return ""
        notes = self._problems(request)
        if limited := [gpu for gpu in request.gpus if self._is_applied(gpu)]:
            watts = max(self._settable_watts(gpu, request) for gpu in limited)
            line = f"own power limit {watts} W per GPU"
            if watts != request.watts:
                line += f" (the hardware minimum; {request.watts} W was requested)"
            notes.insert(0, line)
        return printable("; ".join(notes))

    def is_binding(self, gpu: str) -> bool:
        """Whether a job's own limit, and no lower one, is in force on the GPU."""
        watts = self._claims.watts(gpu)
        return watts is not None and watts == self._claims.in_force_watts(gpu)

    def conditions(self) -> Iterator[Condition]:
        """Yield the requests that are not applied, and any lost original limits."""
        kind = ConditionKind.JOB_LIMIT_NOT_APPLIED
        for (_, job), request in self._requests.items():
            if problems := self._problems(request):
                text = f"Job {request.workload.name}: {'; '.join(problems)}"
                yield Condition.of(kind, printable(text), printable(job))
        for error in self._power.limits.errors(ClaimSource.JOB):
            yield Condition.of(kind, f"Job power limits: {error}", "state file")

    async def _plan(self) -> None:
        """Collect the requests of the workloads that are still running."""
        snapshot = self._snapshot
        scheduler = self._scheduler
        workloads = self._jobs.inventory.workloads(snapshot)
        scheduled = [workload for workload in workloads if workload.tracked]
        if scheduler and scheduler.error and any(map(_asks_for_limit, scheduled)):
            # The scheduler cannot report that a job has ended, and its limit must not outlast it.
            if trio.current_time() >= self._local_jobs_seconds + _LOCAL_JOBS_SECONDS:
                asked_seconds = trio.current_time()
                self._local_jobs = await scheduler.backend.local_jobs()
                self._local_jobs_seconds = asked_seconds
            workloads = [
                workload
                for workload in workloads
                if not (workload.tracked and has_left(workload, snapshot, self._local_jobs))
            ]
        else:
            self._local_jobs = ()
            self._local_jobs_seconds = -math.inf
        self._requests = {
            request.workload.key: request for request in plan_limits(snapshot, workloads)
        }

    async def _apply(self) -> None:
        """Update and write the claims. While the controllers are paused, the claims are frozen."""
        claims = self._claims
        if self._is_paused:
            for gpu in list(claims.claims):
                claims.freeze(gpu)
        else:
            await self._update_claims()
        for gpu, outcome in await claims.write():
            _, job = self._owners[gpu]
            line = f"own power limit of job {job} lifted from GPU {gpu}: {outcome}"
            await self._executor.audit_event(printable(line), target=f"job {job} {gpu}")
        if await self._save():
            self._owners = {gpu: self._owners[gpu] for gpu in claims.claims}

    async def _update_claims(self) -> None:
        """Release the claims that are no longer requested, and add and persist the new ones."""
        claims = self._claims
        before = set(self._claims.claims)
        requests = self._requests.values() if self._is_enabled() else ()
        wanted = {gpu: request for request in requests for gpu in request.gpus}
        for gpu in before - wanted.keys():
            kind, _ = self._owners[gpu]
            # A missing request proves that the job has ended only if jobs of its kind are listed.
            if self._is_listed(kind):
                claims.update_target(gpu, None)
        readable = {gpu.uuid for gpu in self._snapshot.gpus if gpu.reading}
        for gpu in wanted.keys() & readable:
            watts = self._settable_watts(gpu, wanted[gpu])
            if watts != claims.watts(gpu) and (current := await claims.poll(gpu)):
                claims.claim(gpu, watts, current)
            if claims.watts(gpu):
                self._owners[gpu] = wanted[gpu].workload.key
        if not await self._save():
            # A limit that is not on disk would never be lifted after a crash, so do not write it.
            for gpu in claims.claims.keys() - before:
                claims.forget(gpu)

    async def _announce(self) -> None:
        """Record each change of a request's outcome once."""
        before = self._announced
        self._announced = {key: self.describe(*key) for key in self._requests}
        for key, line in self._announced.items():
            if not line or line == before.get(key):
                continue
            request = self._requests[key]
            _, job_id = key
            job = f"job {job_id}"
            watts = request.watts if any(map(self._is_applied, request.gpus)) else None
            await self._executor.audit_event(
                printable(f"{job}: {line}"), target=job, own_limit_watts=watts
            )
            if self._scheduler and request.workload.tracked and self._problems(request):
                backend = self._scheduler.backend
                with suppress(SchedulerError):
                    await backend.warn(request.workload.tracked.job, "PowerLimitNotApplied", line)

    async def _save(self) -> bool:
        """Persist the claims, and return whether that succeeded."""
        gpus = {}
        for gpu, hold in self._claims.claims.items():
            kind, job = self._owners[gpu]
            gpus[gpu] = _SavedLimit(
                watts=self._claims.persisted_watts(gpu, hold),
                original_watts=hold.original_watts,
                kind=kind,
                job=job,
            )
        return await self._file.save(_SavedLimits(gpus=gpus))

    @property
    def _is_paused(self) -> bool:
        return self._executor.guardrails.pause_of(EVERYTHING) is not None

    def _is_listed(self, kind: str) -> bool:
        """Whether the running jobs of this kind have been listed since the agent started.

        Until then, every such job seems to have ended, and its claim must not be released.
        """
        if kind == OWN:
            return self._jobs.started.is_set()
        scheduler = self._scheduler
        if scheduler is None:
            return True
        is_reading = any(source.state == "pending" for source in self._snapshot.sources)
        return not is_reading and bool(scheduler.polled_unix_seconds or scheduler.error)

    def _settable_watts(self, gpu: str, request: LimitRequest) -> int:
        """Return the requested watts, or the GPU's minimum if that is higher."""
        readings = (state.reading for state in self._snapshot.gpus if state.uuid == gpu)
        lowest = [reading.capabilities.lowest_limit_watts or 0 for reading in readings if reading]
        return math.ceil(max([request.watts or 0, *lowest]))

    def _is_applied(self, gpu: str) -> bool:
        watts = self._claims.watts(gpu)
        in_force = self._claims.in_force_watts(gpu)
        return watts is not None and in_force is not None and in_force <= watts

    def _problems(self, request: LimitRequest) -> list[str]:
        """Return one line for each reason why the request is not applied, naming the GPUs."""
        claims = self._claims
        reasons = dict(request.refusals)
        for gpu in request.gpus:
            if not self._is_enabled():
                reasons[gpu] = "job_power_limits is off on this node"
            elif not self._is_applied(gpu):
                paused = "the controllers are paused" if self._is_paused else ""
                reasons[gpu] = (
                    claims.gpu_error(gpu) or claims.refusal(gpu) or paused or self._file.error
                )

        # Group the GPUs by reason. A GPU whose index is unknown is named by its UUID.
        indices = {gpu.uuid: gpu.index for gpu in self._snapshot.gpus if gpu.index is not None}
        by_reason: dict[str, list[str]] = {}
        for gpu, reason in reasons.items():
            by_reason.setdefault(reason, []).append(str(indices.get(gpu, gpu)))
        problems = []
        for reason, gpus in by_reason.items():
            if reason:
                names = ", ".join(gpus)
                where = f" to GPU {names}" if names else ""
                problems.append(f"own power limit not applied{where}: {reason}")
        return problems


def _asks_for_limit(workload: Workload) -> bool:
    return workload.tracked is not None and workload.tracked.job.power_limit_watts is not None

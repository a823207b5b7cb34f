"""The interface between the workload manager and the local scheduler.

In the signatures, `room` is a preemption request (it *makes room* for a
queued job), and `leave` is a permit. The *guardrails* are the control plane's rules for automatic
actions: they grant or refuse a permit, and write the audit log. A *victim* is a job that is
preempted.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import field
from typing import NamedTuple, Protocol

from cluster.base.structs import dataclass
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import StopPurpose
from esnode.jobs.model.state import JobTable
from esnode.jobs.placement.rules.queue_report import Group
from esnode.jobs.process.adapters import JobAllocation
from esnode.model.coded_reasons import Why
from esnode.model.documents.jobs import JobExplanation
from esnode.model.readings.snapshot import Snapshot


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduledStart:
    """A job that is to be started now."""

    job: JobId
    given: JobAllocation
    """The GPUs and CPUs for the job."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PreemptionTarget:
    """A running job selected for preemption."""

    job: JobId
    purpose: StopPurpose
    reason: str
    promised_by_unix_seconds: float = 0.0
    """Target time for restarting a preempted job; 0 if none."""
    level: str = ""
    """A level from `preemption_levels.STEPS`."""
    owner: str = ""
    priority: int = 0
    gpus: tuple[str, ...] = ()
    lost_gpu_seconds: float = 0.0
    line: str = ""
    """Audit text: resources freed and work lost."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PreemptionRequest:
    """An all-or-nothing preemption for one queued job."""

    for_job: JobId
    node: str
    level: str
    """The most disruptive preemption level used."""
    victims: tuple[PreemptionTarget, ...]
    victims_shown: str
    """The victims' names, for display."""
    reading_age_seconds: float | None
    """Age of the oldest GPU reading used; None if one is missing."""
    leaving_job: Job | None = None
    """The job that benefits, if it is not queued here but still runs on GPUs that it must leave."""

    def pending_reason(self, leave: JobActionPermit) -> str:
        """Return the pending reason shown for the queued job."""
        permit = leave
        if permit.ticket:
            return f"preempting {self.victims_shown} ({self.level}, {permit.ticket})"
        return f"would preempt {self.victims_shown} ({self.level}), but {permit.refusal}"


@dataclass(frozen=True, slots=True, kw_only=True)
class JobActionPermit:
    """The guardrails' response to a preemption or evacuation request."""

    ticket: str = ""
    """The authorized action's id; empty if denied."""
    refusal: str = ""


class PreemptionGuardrails(Protocol):
    """Authorizes preemptions and audits their outcome."""

    async def ask(
        self,
        room: PreemptionRequest,
        job_table: JobTable,
        pids_of: Callable[[JobId], Sequence[int]],
    ) -> JobActionPermit:
        """Request a permit to preempt; `pids_of` lists a job's processes."""
        ...

    async def follow(self, ticket: str, room: PreemptionRequest, job_table: JobTable) -> None:
        """Wait for the preemption to succeed or fail, and record the outcome."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class SchedulingResult:
    """The result of one scheduling pass."""

    starts: tuple[ScheduledStart, ...] = ()
    preemptions: tuple[PreemptionRequest, ...] = ()
    """Proposed preemptions, subject to the guardrails."""
    waits: Mapping[JobId, tuple[str, ...]] = field(default_factory=dict)
    """Pending reasons, by job."""
    wait_codes: Mapping[JobId, Why] = field(default_factory=dict)
    """The code of each job's first reason, if it has one."""


class QueueStanding(NamedTuple):
    """A waiting job's place in the cluster's queue."""

    position: int
    """1 for the job that is expected to start next."""
    start_unix_seconds: float | None
    """None unless time limits allow an estimate."""
    held_gpus: Mapping[str, int] | None
    """By user, in the whole cluster; None if the job is about to start."""
    gpu_limit: int | None = None
    """The user's limit, if it keeps the job from starting."""


class JobScheduler(Protocol):
    """An I/O-free scheduler, called about once per second."""

    def has_room_requests(self) -> bool:
        """Whether a pass has work although no job is queued."""
        ...

    def made_room(self, room: PreemptionRequest, now_unix_seconds: float) -> None:
        """Record a preemption, reserving the freed capacity and protecting the victims."""
        ...

    def explain(
        self, job: Job, job_table: JobTable, snapshot: Snapshot | None, now_unix_seconds: float
    ) -> JobExplanation:
        """Return a document that explains the job's placement or why it is pending."""
        ...

    def standing_of(
        self, job: Job, job_table: JobTable, snapshot: Snapshot | None, now: float
    ) -> QueueStanding | None:
        """Return a waiting job's place in the cluster's queue."""
        ...

    def first_passed_by(
        self,
        job: Job,
        peer_groups: Sequence[Group],
        job_table: JobTable,
        snapshot: Snapshot | None,
        now: float,
    ) -> tuple[float, Group] | None:
        """Return when a waiting job needs the GPUs of a running job that has passed it."""
        ...

    def freed(self, gpus: Sequence[str], now_unix_seconds: float) -> None:
        """Mark GPUs as confirmed free, overriding older telemetry."""
        ...

    def decide(
        self, job_table: JobTable, snapshot: Snapshot | None, now_unix_seconds: float
    ) -> SchedulingResult:
        """Run one scheduling pass: starts, preemptions and pending reasons."""
        ...

"""Scheduler-neutral types, and the interface of a back end.

esnode can work alongside Slurm or Kubernetes. It then *drains* the node in that scheduler (keeps
new jobs off it), publishes the node's power *headroom* so that jobs go where power is spare, and
migrates the scheduler's jobs. A *back end* implements these actions for one scheduler.
"""

from collections.abc import Collection
from enum import StrEnum
from typing import Protocol

from msgspec import Struct, structs

from cluster.migration.causes import Cause
from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.reserve import AUTO, Reserve, parse_reserve
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob
from esnode.jobs.model import spec_values


class SchedulerError(Exception):
    """The scheduler is unreachable or refused a request, or a job may not migrate."""


class SchedulerTimeout(SchedulerError):
    """The scheduler did not answer in time, and may be overloaded."""


class Headroom(StrEnum):
    """How much of a rack's power budget is not in demand."""

    HIGH = "high"
    LOW = "low"
    NONE = "none"


class Reason(Struct, frozen=True):
    """A cause with its evidence."""

    cause: Cause
    detail: str

    def __str__(self) -> str:
        return f"{self.cause}: {self.detail}"


def parse_power_limit(text: str | None, where: str) -> tuple[int | None, str]:
    """Return the watts that a job asks for, or why the value is invalid."""
    if text is None:
        return None, ""
    try:
        return spec_values.watts(text), ""
    except BadValue as error:
        return None, f"{text[:40]!r} in {where} {error}"


def parse_power_reserve(text: str | None, where: str) -> tuple[Reserve, str]:
    """Return the serving reserve that a job asks for, or the default and why that is invalid."""
    if text is None:
        return AUTO, ""
    try:
        return parse_reserve(text), ""
    except BadValue as error:
        return AUTO, f"{text[:40]!r} in {where} {error}"


class SchedulerNode(Struct, frozen=True, kw_only=True):
    """The local node as the scheduler sees it."""

    name: str
    drain: str = ""
    """The `Cause` of a drain that esnode set."""
    foreign_drain: str = ""
    """Describes a drain or cordon that esnode did not set."""

    @property
    def is_drained(self) -> bool:
        """Whether the scheduler keeps new jobs off the node."""
        return bool(self.drain or self.foreign_drain)


class Step(StrEnum):
    """The steps of a migration, in order. Kubernetes has no signal and no checkpoint step."""

    PREPARING = "preparing"
    SIGNALLING = "signalling"
    CHECKPOINTING = "checkpointing"
    STOPPING = "stopping"
    STARTING = "starting"
    DONE = "done"
    FAILED = "failed"


class Migration(Struct, frozen=True, kw_only=True):
    """A migration. Each step is persisted before it runs, and is safe to repeat."""

    job: str
    attempt: str
    """The run of the job that is migrated: Slurm's restart count, or the pod's UID."""
    reason: Reason
    began_unix_seconds: float
    """When the migration began; it fails if it is not done by `expires_unix_seconds`."""
    expires_unix_seconds: float
    to: str = ""
    """The requested destination; empty lets the scheduler choose."""
    step: Step = Step.PREPARING
    wait_until_unix_seconds: float = 0.0
    """The end of the wait in the current step, such as the grace period after a signal."""
    detail: str = ""
    remark: str = ""
    """Reported with the outcome."""

    @property
    def is_active(self) -> bool:
        """Whether steps remain."""
        return self.step not in (Step.DONE, Step.FAILED)

    @property
    def summary(self) -> str:
        """The progress and the reason, for display."""
        detail = f": {self.detail}" if self.detail else ""
        return f"migration {self.step}{detail} ({self.reason})"

    def at(self, step: Step, detail: str = "", **times: float) -> Migration:
        """Return this migration at another step."""
        return structs.replace(self, step=step, detail=detail, **times)


class Backend(Protocol):
    """One scheduler. Every method has a deadline and may raise `SchedulerError`."""

    opt_in_advice: str
    drain_command: str
    """An administrator's command, with a placeholder for the node."""
    can_choose_destination: bool

    async def read_node(self) -> SchedulerNode:
        """Fetch this node. The other methods may assume that this has succeeded once."""

    async def read_jobs(
        self, seen: frozenset[str], *, is_urgent: bool = False
    ) -> list[SchedulerJob]:
        """Return this node's jobs. `seen` holds the ids that telemetry finds on the GPUs.

        An urgent read bypasses any cache.
        """

    async def local_jobs(self) -> Collection[str]:
        """Return the jobs that have a step here, without the scheduler. Empty if unknown."""

    async def warn(self, job: SchedulerJob, reason: str, message: str) -> None:
        """Show a warning with the job, if the scheduler has a place for it. Best effort."""

    async def set_drain(self, reason: Reason | None) -> None:
        """Set or remove esnode's drain, and leave any other in place."""

    def shows_headroom(self, headroom: Headroom | None) -> bool:
        """Whether the node had this headroom when last read."""

    async def set_headroom(self, headroom: Headroom | None) -> None:
        """Publish or withdraw the power headroom."""

    async def check_migration(self, job: SchedulerJob, among: Collection[str] | None) -> str:
        """Return another node with room for the job, or raise why it cannot migrate now."""

    async def advance(self, migration: Migration, now: float, blocked: str) -> Migration:
        """Run the current step. If `blocked` gives a reason, do not stop a running job."""

    async def clean_up(self, now: float) -> None:
        """Remove the leftovers of migrations. Called only while none is active here."""

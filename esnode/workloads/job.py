"""One job as one node knows it: its phase, its right, its run.

Its own file because everything about jobs speaks of it, and the book alone changes it. It must not
know how it came to be as it is.
"""

import re
from dataclasses import field
from enum import StrEnum

from cluster.base.structs import dataclass
from esnode.workloads.ids import JobId
from esnode.workloads.records import Purpose, Result, StopAsked
from esnode.workloads.spec import JobSpec


class Contradicted(Exception):
    """A record does not follow from what is known of the job; one line."""


class Phase(StrEnum):
    """Where a job is with this node."""

    QUEUED = "queued"
    RUNNING = "running"
    """It may run: from just before its start until its end is proved."""
    STOPPING = "stopping"
    """It may run, and is to end."""
    ENDED = "ended"
    HANDED = "handed"
    """Given to another node, which has not said yet that it has it."""
    GONE = "gone"
    """Another node has it."""
    DECLINED = "declined"
    """Offered to this node, which has promised never to start it."""


HELD = (Phase.QUEUED, Phase.RUNNING, Phase.STOPPING)
"""This node has the run right."""
LIVE = (Phase.RUNNING, Phase.STOPPING)
"""Something of it may run here."""
_CANNOT_START = "cannot start: "


@dataclass(frozen=True, slots=True, kw_only=True)
class Owner:
    """As whom a job runs."""

    uid: int
    gid: int
    groups: tuple[int, ...] = ()
    user: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """One job as this node knows it. Times are seconds of the Unix clock."""

    id: JobId
    epoch: int
    phase: Phase
    spec: JobSpec | None = None
    """None for one that was declined."""
    owner: Owner = field(default_factory=lambda: Owner(uid=0, gid=0))
    submitted_unix_seconds: float = 0.0
    """To this node."""
    waits_since_unix_seconds: float = 0.0
    from_node: str = ""
    came_epoch: int = 1
    """The one by which it came to this node, or with which it began here."""
    is_settled: bool = False
    """Whoever handed it over will not ask about that again."""
    right: str = ""
    """The last signed word about it, in hexadecimal: by which it came, or was given on."""
    handed_work: str = ""
    """The job as it is being handed over; empty otherwise."""
    data_digest: str = ""
    """Of the checkpoint that came with it, in hexadecimal."""
    attempt: int = 0
    """Which start here, from 1 on."""
    gpus: tuple[str, ...] = ()
    boot_id: str = ""
    started_unix_seconds: float | None = None
    ended_unix_seconds: float | None = None
    """Also when it was last stopped to be queued again."""
    stop: StopAsked | None = None
    result: Result | None = None
    reason: str = ""
    """Why it is as it is, in one line."""
    exit_code: int | None = None
    exit_signal: int | None = None
    not_before_unix_seconds: float = 0.0
    promised_by_unix_seconds: float = 0.0
    requeues_count: int = 0
    requeued_unix_seconds: float | None = None
    energy_joules: float | None = None
    """Of the GPUs, of runs that have ended; None while nothing is known."""
    tokens: float | None = None
    to_node: str = ""
    to_name: str = ""
    moved_unix_seconds: tuple[float, ...] = ()
    replaces: str = ""
    """The job of this node in whose place it is to serve, at another; empty for none."""
    is_final: bool = False
    """The job has ended and must not be resumed."""
    progress_lost: str = ""
    """The most recent loss of progress on this node; kept across attempts."""
    progress_lost_unix_seconds: float | None = None

    @property
    def is_cancelled(self) -> bool:
        """Whether the current or last attempt was cancelled."""
        return self.stop is not None and self.stop.purpose is Purpose.CANCEL

    @property
    def is_resumable(self) -> bool:
        """Whether the job has ended unfinished and may be queued again."""
        is_unfinished = self.phase is Phase.ENDED and self.result is not Result.SUCCEEDED
        return is_unfinished and not self.is_final and not self.is_cancelled

    @property
    def public_reason(self) -> str:
        """The reason without the command or path that failed to start, which may be secret."""
        if not self.reason.startswith(_CANNOT_START):
            return self.reason
        error = self.reason.rpartition(": ")[2]
        is_system_error = re.fullmatch(r"[A-Z][a-z/ ]+", error)  # as worded by strerror(3)
        return _CANNOT_START + (error if is_system_error else "see `esnode job show`")

    @property
    def is_held(self) -> bool:
        """Whether this node has its run right."""
        return self.phase in HELD

    @property
    def is_live(self) -> bool:
        """Whether something of it may run here."""
        return self.phase in LIVE

    @property
    def name(self) -> str:
        """As people call it."""
        return "" if self.spec is None else self.spec.name

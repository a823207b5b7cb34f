"""What a pass over the queue comes to, and who makes it.

Its own file because the driver acts on a decision, and the rules behind it (`esnode.workloads.scheduler`) are
another matter: neither knows the other.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import field
from typing import Any, Protocol

from cluster.base.structs import dataclass
from esnode.readings.snapshot import Snapshot
from esnode.workloads.adapters import Given
from esnode.workloads.ids import JobId
from esnode.workloads.job import Job
from esnode.workloads.records import Purpose
from esnode.workloads.state import Book


@dataclass(frozen=True, slots=True, kw_only=True)
class Chosen:
    """A job that is to be started now."""

    job: JobId
    given: Given


@dataclass(frozen=True, slots=True, kw_only=True)
class Making:
    """A run that is to make room."""

    job: JobId
    purpose: Purpose
    reason: str
    promised_by_unix_seconds: float = 0.0
    """When it is to be on again; 0: no promise."""
    level: str = ""
    """Of `placing.ladder.STEPS`."""
    owner: str = ""
    priority: int = 0
    gpus: tuple[str, ...] = ()
    lost_gpu_seconds: float = 0.0
    line: str = ""
    """What it frees and what is lost, for the audit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RoomMaking:
    """Runs that are to make room for one job that waits: all of them, or none."""

    for_job: JobId
    node: str
    level: str
    """The harshest of its steps."""
    makings: tuple[Making, ...]
    victims_shown: str
    """Who they are, for people."""
    reading_age_seconds: float | None
    """Of the oldest reading of a GPU that it rests on; None where one was not read."""

    def told(self, leave: "Leave") -> str:
        """What is being done, or is not and why, for whoever waits."""
        if leave.ticket:
            return f"{self.victims_shown} makes room for it ({self.level}, {leave.ticket})"
        return f"would have {self.victims_shown} make room ({self.level}), but {leave.why_not}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Leave:
    """What the rules say to an order."""

    ticket: str = ""
    """Under which it is done; empty where it may not be."""
    why_not: str = ""


class RoomRules(Protocol):
    """Who allows that runs make room, and keeps how it went."""

    async def ask(
        self, room: RoomMaking, book: Book, pids_of: Callable[[JobId], Sequence[int]]
    ) -> Leave:
        """Whether this may be done now; `pids_of` says which processes a job has."""
        ...

    async def follow(self, ticket: str, room: RoomMaking, book: Book) -> None:
        """Wait until it has been done, or does not come about, and keep which."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Decided:
    """One pass over the queue."""

    starts: tuple[Chosen, ...] = ()
    rooms: tuple[RoomMaking, ...] = ()
    """Room that should be made, if the rules allow it."""
    waits: Mapping[JobId, tuple[str, ...]] = field(default_factory=dict)
    """Why each of the others waits."""


class Placer(Protocol):
    """Chooses: pure, asked once a second."""

    def made_room(self, room: RoomMaking, now_unix_seconds: float) -> None:
        """It is being done."""
        ...

    def explain(
        self, job: Job, book: Book, snapshot: Snapshot | None, now_unix_seconds: float
    ) -> dict[str, Any]:
        """Why a job has its place, or has none, as a document."""
        ...

    def freed(self, gpus: Sequence[str], now_unix_seconds: float) -> None:
        """Nothing of a job is on these any more: proved, whatever an older reading shows."""
        ...

    def decide(self, book: Book, snapshot: Snapshot | None, now_unix_seconds: float) -> Decided:
        """What to start, what has to make room, and why the rest waits."""
        ...

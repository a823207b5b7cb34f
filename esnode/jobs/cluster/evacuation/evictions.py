"""The one path by which work leaves a node without an operator naming the job.

Drains, GPU faults, heat, power shortage and policies all call `Evictions.request`, which applies
the limits of `cluster.migration.policy` across all back ends:

- esnode's own jobs: `esnode.jobs.cluster.evacuation.evacuation`
- Slurm and Kubernetes: `esnode.control.schedulers.evacuation`
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple, Protocol

import trio

from cluster.base.structs import replace
from cluster.migration.policy import (
    OUTGOING_MAX,
    RACK_OUTGOING_MAX,
    STEADY_SECONDS,
    EvictionRequest,
    MigrationCandidate,
    NodeConditions,
    why_blocked,
)
from esnode.base.clock import unix_seconds

_ATTEMPTS_MAX = 8
"""Destination searches per pass, so that a long queue does not delay a more urgent job."""

Authorize = Callable[[], Awaitable[None]]
"""Called just before a migration starts. Raises to prevent the migration."""
Outcome = Callable[[], Awaitable[tuple[bool, str]]]
"""Waits for a migration to end; returns whether the job moved, and a description."""


class EvictionRefused(Exception):
    """A migration did not start. The message says why."""


class BackendLoad(NamedTuple):
    """A back end's contribution to the node's limits."""

    job_count: int
    active_count: int
    moved_unix_seconds: Sequence[float]
    """Start times of the automatic migrations that have not failed."""


class MigrationBackend(Protocol):
    """Moves one kind of job."""

    def load(self) -> BackendLoad:
        """Count the jobs and migrations."""

    def candidate(self, proposal: EvictionRequest) -> MigrationCandidate:
        """Describe the job, with any reason that it cannot move. Does no I/O."""

    def retry_seconds(self) -> float:
        """Return the delay after a failed `start`."""

    async def start(self, proposal: EvictionRequest, authorize: Authorize | None) -> Outcome:
        """Find a destination and start the migration, or raise `EvictionRefused`.

        Without `authorize`, the migration controller's guardrails decide.
        """


class Evictions:
    """Admits one node's migration requests, one at a time."""

    def __init__(
        self,
        conditions: Callable[[], NodeConditions],
        has_peers: Callable[[], bool],
        clock: Callable[[], float],
        unix_clock: Callable[[], float] = unix_seconds,
    ) -> None:
        self.backends: list[MigrationBackend] = []
        self._conditions = conditions
        self._has_peers = has_peers
        self._clock = clock
        self._unix_clock = unix_clock
        self._lock = trio.Lock()
        self._refusals: dict[tuple[str, str], tuple[float, str]] = {}
        """By job and cause: the time of the next attempt, and why the last one failed."""

    @property
    def active_count(self) -> int:
        """The number of migrations from this node."""
        return sum(backend.load().active_count for backend in self.backends)

    def check(self, backend: MigrationBackend, proposal: EvictionRequest) -> None:
        """Raise `EvictionRefused` if the job cannot move or a limit holds it back."""
        if reason := self._checker(backend)(proposal):
            raise EvictionRefused(reason)

    @property
    def is_busy(self) -> bool:
        """Whether the next migration must wait for those of this node or its rack."""
        peers_count = self._conditions().peers_migrating_count
        return self.active_count >= OUTGOING_MAX or peers_count >= RACK_OUTGOING_MAX

    def unhindered(
        self, backend: MigrationBackend, proposals: Sequence[EvictionRequest]
    ) -> list[EvictionRequest]:
        """Return the proposals that wait only for a destination or for other migrations."""
        if not proposals:
            return []
        check = self._checker(backend, is_lasting_only=True)
        return [proposal for proposal in proposals if not check(proposal)]

    def retry_now(self, job: str) -> None:
        """End the delay after a job's failed attempt."""
        self._refusals = {key: entry for key, entry in self._refusals.items() if key[0] != job}

    async def request(
        self,
        backend: MigrationBackend,
        proposal: EvictionRequest,
        authorize: Authorize | None = None,
    ) -> Outcome:
        """Start a migration, or raise `EvictionRefused`."""
        async with self._lock:  # the next request must count this migration
            self.check(backend, proposal)
            try:
                return await backend.start(proposal, authorize)
            except EvictionRefused as refusal:
                retry_at = self._clock() + backend.retry_seconds()
                self._refusals[proposal.job, proposal.cause] = retry_at, str(refusal)
                raise

    async def request_all(
        self, backend: MigrationBackend, proposals: Sequence[EvictionRequest]
    ) -> tuple[tuple[EvictionRequest, str], ...]:
        """Request the migrations in order; return those that did not start, with the reason."""
        blocked = []
        attempts = 0
        check = None
        for proposal in proposals:
            check = check or self._checker(backend)
            reason = check(proposal)
            if not reason and attempts >= _ATTEMPTS_MAX:
                reason = "searching for a destination"
            elif not reason:
                attempts += 1
                check = None  # the request waits, so the node's state must be read again
                try:
                    await self.request(backend, proposal)
                    continue
                except EvictionRefused as refusal:
                    reason = str(refusal)
            blocked.append((proposal, reason))
        return tuple(blocked)

    def _checker(
        self, backend: MigrationBackend, *, is_lasting_only: bool = False
    ) -> Callable[[EvictionRequest], str]:
        """Read the node's state once, to check any number of proposals."""
        now = self._clock()
        conditions = self._conditions()
        if not self._has_peers():  # Slurm and Kubernetes need no esnode cluster
            conditions = replace(conditions, why_unable="", steady_seconds=STEADY_SECONDS)
        loads = [migration_backend.load() for migration_backend in self.backends]
        outgoing_count = sum(load.active_count for load in loads)
        if is_lasting_only:
            conditions = replace(conditions, peers_migrating_count=0)
            outgoing_count = 0
        # The offset converts Unix times to the monotonic clock.
        offset = now - self._unix_clock()
        moves_at = [at + offset for load in loads for at in load.moved_unix_seconds]
        self._refusals = {key: entry for key, entry in self._refusals.items() if entry[0] > now}

        def check(proposal: EvictionRequest) -> str:
            _, last_refusal = self._refusals.get((proposal.job, proposal.cause), (now, ""))
            reason = why_blocked(
                conditions,
                backend.candidate(proposal),
                proposal.cause,
                moves_at_seconds=moves_at,
                outgoing_count=outgoing_count,
                job_count=sum(load.job_count for load in loads),
                now=now,
            )
            return reason if reason or is_lasting_only else last_refusal

        return check

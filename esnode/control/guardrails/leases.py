"""Leases: temporary changes that are reverted on expiry.

Power limits and clocks deliberately have no lease kind: expiry or undo must never raise a cap.
"""

from enum import StrEnum

from cluster.base.structs import dataclass, replace


class LeaseKind(StrEnum):
    """Settings that can be leased. Values are persisted and must not change."""

    CPU_WEIGHT = "cpu-weight"
    """A job's cgroup CPU weight. The target is the job ID, a space and the file path."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Lease:
    """A temporary change and the value to restore."""

    id: str
    """ID of the ticket that authorized the change."""
    feature: str
    kind: LeaseKind
    target: str
    original: str
    changed: str
    """The value written. Any other current value indicates an external change."""
    until_seconds: float

    @property
    def description(self) -> str:
        """Description of the change."""
        return f"{self.id}: {self.kind} of {self.target} {self.original} -> {self.changed}"

    @property
    def revert_description(self) -> str:
        """Description of the revert."""
        return f"{self.id}: {self.kind} of {self.target} is {self.original} again"


class Leases:
    """Active leases. A lease remains until it is reverted, even after expiry."""

    def __init__(self, leases: tuple[Lease, ...] = ()) -> None:
        self._leases = {lease.id: lease for lease in leases}

    @property
    def all(self) -> tuple[Lease, ...]:
        """All leases, oldest first."""
        return tuple(self._leases.values())

    def add(self, lease: Lease) -> None:
        """Add a lease, replacing any on the same target but keeping its original value."""
        for existing in self._leases.values():
            if (existing.kind, existing.target) == (lease.kind, lease.target):
                lease = replace(lease, original=existing.original)
                del self._leases[existing.id]
                break
        self._leases[lease.id] = lease

    def renew(self, lease_id: str, until_seconds: float) -> None:
        """Set a new expiry time."""
        if (lease := self._leases.get(lease_id)) is not None:
            self._leases[lease_id] = replace(lease, until_seconds=until_seconds)

    def expired(self, now: float) -> tuple[Lease, ...]:
        """Return expired leases. They remain until `remove`, so failed reverts are retried."""
        return tuple(lease for lease in self._leases.values() if now >= lease.until_seconds)

    def end(self, lease_id: str | None, now: float) -> tuple[Lease, ...]:
        """Expire one lease now, or all if None, and return them."""
        ended = [lease for lease in self._leases.values() if lease_id in (None, lease.id)]
        for lease in ended:
            self._leases[lease.id] = replace(lease, until_seconds=min(now, lease.until_seconds))
        return tuple(self._leases[lease.id] for lease in ended)

    def remove(self, lease_id: str) -> None:
        """Remove a lease that has been reverted."""
        self._leases.pop(lease_id, None)

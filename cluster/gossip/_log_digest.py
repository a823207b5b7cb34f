"""Notices that a peer has operator records that this node has missed.

Pings and acks carry a digest of the operator and limit records. A digest proves receipt only.
"""

from collections import deque

_BROADCAST_SECONDS = 0.5
"""A new record's broadcast usually arrives within this time, and saves the sync."""
_RETRY_SECONDS_MAX = 30.0
_DIGESTS_MAX = 32


class LogDigest:
    """The local digest, and when a different one is worth a sync."""

    def __init__(self) -> None:
        self.value = 0
        """0 if there is none, as from an agent before 0.5.0."""
        self._earlier: deque[int] = deque(maxlen=_DIGESTS_MAX)
        self._retries: dict[int, tuple[float, float]] = {}
        """By a peer's digest: when a sync is due, and the wait before that time."""

    def update(self, value: int) -> None:
        """Set this node's digest."""
        if value != self.value:
            self._earlier.append(self.value)
            self.value = value
            self._retries = {}

    def is_sync_due(self, theirs: int, now: float) -> bool:
        """Handle a peer's digest. A peer with an earlier one is behind, and starts its own sync."""
        if not self.value or theirs in (0, self.value) or theirs in self._earlier:
            return False
        if len(self._retries) > _DIGESTS_MAX:
            del self._retries[next(iter(self._retries))]
        first = now + _BROADCAST_SECONDS, _BROADCAST_SECONDS
        due_seconds, wait_seconds = self._retries.setdefault(theirs, first)
        if now < due_seconds:
            return False
        wait_seconds = min(2 * wait_seconds, _RETRY_SECONDS_MAX)
        self._retries[theirs] = now + wait_seconds, wait_seconds
        return True

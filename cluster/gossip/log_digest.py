"""Notices that a peer has operator records that this node has missed.

Operator and limit records are signed commands that every node stores. Their broadcast can be lost,
so a node can miss one. A *digest* is a hash of all that a node has, and a *sync* fetches the
missing ones from a peer.

Pings and acks carry a digest of the operator and limit records. A digest proves receipt only.
"""

from collections import deque
from typing import NamedTuple

_BROADCAST_SECONDS = 0.5
"""A new record's broadcast usually arrives within this time, and saves the sync."""
_RETRY_SECONDS_MAX = 30.0
_DIGESTS_MAX = 32


class _Retry(NamedTuple):
    due_seconds: float
    wait_seconds: float
    """The wait before that time, which doubles with each sync."""


class LogDigest:
    """The local digest, and when a different one is worth a sync."""

    def __init__(self) -> None:
        self.value = 0
        """0 if there is none."""
        self._earlier: deque[int] = deque(maxlen=_DIGESTS_MAX)
        self._retries: dict[int, _Retry] = {}
        """The next sync for each unknown digest that a peer has shown."""

    def update(self, value: int) -> None:
        """Set this node's digest."""
        if value != self.value:
            self._earlier.append(self.value)
            self.value = value
            self._retries = {}

    def is_sync_due(self, peer_digest: int, now: float) -> bool:
        """Handle a peer's digest. A peer with an earlier one is behind, and starts its own sync."""
        if not self.value or peer_digest in (0, self.value) or peer_digest in self._earlier:
            return False
        if len(self._retries) > _DIGESTS_MAX:
            del self._retries[next(iter(self._retries))]  # the oldest
        first_retry = _Retry(now + _BROADCAST_SECONDS, _BROADCAST_SECONDS)
        retry = self._retries.setdefault(peer_digest, first_retry)
        if now < retry.due_seconds:
            return False
        wait_seconds = min(2 * retry.wait_seconds, _RETRY_SECONDS_MAX)
        self._retries[peer_digest] = _Retry(now + wait_seconds, wait_seconds)
        return True

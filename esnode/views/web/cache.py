"""Shares documents and pages among browsers, so that many readers cost about as much as one."""

import math
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, field

import trio


@dataclass(slots=True)
class _Entry[T]:
    lock: trio.Lock = field(default_factory=trio.Lock)
    value: T | None = None
    expires_at: float = -math.inf


class ExpiringCache[T]:
    """Builds a value at most once per lifetime. Concurrent callers wait for the same build."""

    def __init__(self, entries_max: int) -> None:
        self._entries: dict[Hashable, _Entry[T]] = {}
        self._entries_max = entries_max

    async def get(
        self, key: Hashable, build: Callable[[], Awaitable[T]], lifetime_seconds: float
    ) -> T:
        """Return the cached value, or build it."""
        # Removing and inserting the entry again keeps the dictionary in order of last use.
        entry = self._entries.pop(key, None) or _Entry()
        self._make_room()
        self._entries[key] = entry
        async with entry.lock:
            if entry.value is None or trio.current_time() >= entry.expires_at:
                entry.value = await build()
                entry.expires_at = trio.current_time() + lifetime_seconds
            return entry.value

    def _make_room(self) -> None:
        """Drop expired entries, then the least recently used: any client can choose the keys."""
        now = trio.current_time()
        for key, entry in list(self._entries.items()):
            is_expired = now >= entry.expires_at and not entry.lock.locked()
            if is_expired or len(self._entries) >= self._entries_max:
                del self._entries[key]

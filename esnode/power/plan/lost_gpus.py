"""Decides which GPUs are lost, and so count as a fixed load at their maximum. No I/O.

A GPU is lost only if another GPU answers. Otherwise the driver is busy or is being reloaded, the
node has no healthy GPU to keep working, and its cap is unknown.
"""

from collections.abc import Collection, Container, Mapping

_UNREADABLE_SECONDS = 5.0
"""A shorter gap in the readings is not worth lowering the other GPUs for."""


class LostGpus:
    """Follows which GPUs report their limit."""

    def __init__(self) -> None:
        self.names: Collection[str] = ()
        self._unreadable_since: dict[str, float] = {}

    def update(self, is_readable: Mapping[str, bool], listed: Container[str], now: float) -> None:
        """Handle a poll of all known GPUs. `listed` are those that answered the last discovery."""
        if not any(is_readable.values()):
            self._unreadable_since = {}
            return
        self._unreadable_since = {
            gpu: self._unreadable_since.get(gpu, now) for gpu in is_readable if not is_readable[gpu]
        }
        self.names = [
            gpu
            for gpu, since in self._unreadable_since.items()
            if gpu in self.names or gpu not in listed or now - since >= _UNREADABLE_SECONDS
        ]

"""Decides when a node returns its shares because it is about to stop trading. No I/O.

The nodes of a rack divide its power budget. Each has a fixed *floor* in watts, and holds *shares*:
fractions of the watts above all floors, which it trades with its peers. Only a running agent can
give shares away, so a stopped node's shares are unavailable until the node returns.

A leaving node keeps at most an equal share, so its peers never have less than under static caps.
If no more work is expected, it also asks for its floor only, and busy peers take the rest. Idle
peers do not: the last node to shut down would hold every share, and the first to boot none.
"""

from enum import Enum, auto

from esnode.model.readings.snapshot import Snapshot

_IDLE_RATIO_MAX = 0.05
"""A GPU above this utilization is in use."""
_IDLE_TICKS = 3
"""A drained node is vacant after this many ticks without work."""


class Stop(Enum):
    """What is about to stop."""

    AGENT = auto()
    MEMBERSHIP = auto()
    MACHINE = auto()

    @property
    def wait_seconds(self) -> float:
        """The longest wait for the transfers. An agent's restart must stay quick."""
        return 6.0 if self is Stop.AGENT else 10.0


class Departure:
    """Follows the node's work, drains and stops."""

    def __init__(self) -> None:
        self.stop: Stop | None = None
        """What is about to stop; None in normal operation."""
        self._is_drained = False
        self._idle_ticks = 0

    def observe(self, snapshot: Snapshot, *, is_drained: bool, has_work: bool) -> None:
        """Record a tick. `has_work` covers the work that may not show on a GPU at the moment."""
        self._is_drained = is_drained
        self._idle_ticks = 0 if has_work or _is_any_gpu_used(snapshot) else self._idle_ticks + 1

    @property
    def is_idle(self) -> bool:
        """Whether the node had no work at the last tick."""
        return self._idle_ticks > 0

    @property
    def is_vacant(self) -> bool:
        """Whether no more work is expected."""
        if self.stop is None:
            return self._is_drained and self._idle_ticks >= _IDLE_TICKS
        return self.stop is Stop.MACHINE or self.is_idle

    @property
    def is_leaving(self) -> bool:
        """Whether the node keeps at most an equal share."""
        return self.stop is not None or self.is_vacant


def _is_any_gpu_used(snapshot: Snapshot) -> bool:
    """Whether a GPU has work. A missing reading, or a node without GPUs, counts as used."""
    for gpu in snapshot.gpus:
        reading = gpu.reading
        if reading is None or (reading.utilization_ratio is None and reading.processes is None):
            return True
        if (reading.utilization_ratio or 0.0) > _IDLE_RATIO_MAX:
            return True
        if reading.work_processes:
            return True
    return not snapshot.gpus

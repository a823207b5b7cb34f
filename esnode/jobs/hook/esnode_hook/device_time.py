"""Finds when the GPU finished a training step, for the training hook's step timing.

`optimizer.step()` returns as soon as the work is queued, so the host's clock would time the
queueing and not the work. A CUDA event is therefore queued after each step, and is read later, once
the GPU has passed it.
"""

from __future__ import annotations

import sys
import time
from collections import deque
from typing import Any

_PENDING_MAX = 10_000


class DeviceTime:
    """Times the ends of steps with CUDA events, and never waits for the GPU.

    Only the training thread calls CUDA: a query from another thread would break a graph capture.
    """

    def __init__(self) -> None:
        self._pending: deque[Any] = deque()
        self._device: Any = None
        self._last_event: Any = None
        self._last_seconds = 0.0
        self._has_failed = False

    def finished_steps(self, optimizer: Any) -> list[float]:
        """Mark the end of a step. Return the end times of the steps that have finished since."""
        if not self._has_failed:
            try:
                if (device := self._device or _cuda_device(optimizer)) is not None:
                    self._device = device
                    return self._follow(sys.modules["torch"].cuda)
            except Exception:  # the host's clock is better than none
                self._has_failed = True
        return [time.monotonic()]

    def _follow(self, cuda: Any) -> list[float]:
        """Queue an event for this step, and return the times of the events that have completed."""
        if cuda.is_current_stream_capturing():
            return []
        if len(self._pending) >= _PENDING_MAX:
            raise OverflowError
        event = cuda.Event(enable_timing=True)
        event.record(cuda.current_stream(self._device))
        self._pending.append(event)
        times = []
        while self._pending and self._pending[0].query():
            event = self._pending.popleft()
            # CUDA gives only the milliseconds between two events, so the first event is anchored to
            # the host's clock.
            if self._last_event is None:
                self._last_seconds = time.monotonic()
            else:
                self._last_seconds += self._last_event.elapsed_time(event) / 1000
            self._last_event = event
            times.append(self._last_seconds)
        return times


def _cuda_device(optimizer: Any) -> Any:
    """Return the GPU of the optimizer's first parameter; None if that is not on a GPU.

    Recording an event on any other GPU might create a new CUDA context there.
    """
    for group in getattr(optimizer, "param_groups", ()):
        for parameter in group["params"]:
            return parameter.device if parameter.device.type == "cuda" else None
    return None

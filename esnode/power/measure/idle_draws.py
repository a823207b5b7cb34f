"""Remembers what each GPU draws without work, which no power limit can lower. No I/O."""

from collections import Counter
from collections.abc import Iterable

from esnode.model.readings.gpu import GpuReading

_READINGS_MIN = 3
"""The first readings after a job still include it."""


class IdleDraws:
    """The lowest idle reading of each GPU."""

    def __init__(self) -> None:
        self._lowest_watts: dict[str, float] = {}
        self._counts = Counter[str]()

    def observe(self, readings: Iterable[GpuReading]) -> None:
        """Record the readings of idle GPUs."""
        for reading in readings:
            gpu = reading.identity.uuid
            watts = reading.power_watts
            if watts and reading.utilization_ratio == 0 and not reading.has_work:
                self._lowest_watts[gpu] = min(watts, self._lowest_watts.get(gpu, watts))
                self._counts[gpu] += 1

    def watts(self, gpu: str) -> float | None:
        """Return a GPU's idle draw; None until it has been idle."""
        return self._lowest_watts[gpu] if self._counts[gpu] >= _READINGS_MIN else None

"""Collects a minute's readings in memory, and writes them as one sample."""

import math
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

from cluster.base.structs import replace
from esnode.base.clock import unix_seconds
from esnode.config import Config
from esnode.insights.history.minutes import series
from esnode.insights.history.minutes.windows import MINUTE_SECONDS, MinuteWindow
from esnode.insights.history.recorder import Recorder
from esnode.insights.history.series import series_key
from esnode.insights.history.store import MIB
from esnode.model.documents.draw import DomainDraw
from esnode.model.readings.snapshot import Snapshot

FOLDER = "minutes"
RETENTION_DAYS = 7
_DISK_MIB_MAX = 32
_SAMPLE_SECONDS = 4.5
"""Readings change every 5 s by default. The half second lets an early tick count."""
_READINGS_MAX = 14
"""A minute's worth, so that a hung disk cannot make them pile up."""
_STEPS = {
    series.GPU_UTILIZATION: 0.01,
    series.GPU_MEMORY: 16 * MIB,
    **dict.fromkeys((series.HOST_CPU, series.HOST_MEMORY, series.HOST_DISK), 0.01),
}
"""Rounded values compress far better. Other series are rounded to whole numbers."""


class DomainReading(NamedTuple):
    """The present draw of a rack, row or circuit."""

    domain: str
    draw: DomainDraw
    peak_watts: int | None
    has_bound: bool = True
    """False for a rack without a budget. The bound in `draw` then means nothing."""


class MinuteRecorder(Recorder):
    """Records the means of the node and its GPUs, and the highest minute of its power domains."""

    def __init__(
        self,
        state_folder: Path,
        config: Config,
        domains: Callable[[], Sequence[DomainReading]],
        unix_clock: Callable[[], float] = unix_seconds,
        cap_watts: Callable[[], float | None] = lambda: None,
    ) -> None:
        self._cap_watts = cap_watts
        self._unix_clock = unix_clock
        limits = replace(
            config,
            scrape_interval=MINUTE_SECONDS,
            local_tsdb_retention_hours=24 * min(RETENTION_DAYS, config.power_demand_retention_days),
            local_tsdb_max_disk_mb=_DISK_MIB_MAX,
        )
        super().__init__(state_folder / FOLDER, limits, self._take_minute)
        self._read_domains = domains
        self._first_seconds = math.inf
        self._sampled_seconds = -math.inf
        self._values: dict[tuple[str, str], deque[float]] = defaultdict(
            partial(deque, maxlen=_READINGS_MAX)
        )
        """This minute's readings, by series name and GPU."""
        self._windows: dict[str, MinuteWindow] = {}
        self._peaks: dict[str, tuple[int, int]] = {}
        """This minute's highest reading and highest peak, by domain."""
        self._has_peak = False

    def observe(self, snapshot: Snapshot) -> None:
        """Add a tick's readings, and wake the writer once a minute."""
        now = snapshot.taken_at_seconds
        is_due = now - self._sampled_seconds >= _SAMPLE_SECONDS
        if is_due:
            self._sampled_seconds = now
            cap = series.NODE_CAP, "", self._cap_watts()
            for name, gpu, value in (*node_readings(snapshot), cap):
                if value is not None:
                    self._values[name, gpu].append(value)
        # Under a peak the draw swings around the budget, and fewer readings would distort the mean.
        if is_due or self._has_peak:
            self._add_domains(now)
        self._first_seconds = min(self._first_seconds, now)
        if now - self._first_seconds > MINUTE_SECONDS:
            super().observe(snapshot)

    def _add_domains(self, now: float) -> None:
        readings = self._read_domains()
        self._has_peak = any(reading.peak_watts for reading in readings)
        self._windows = {
            reading.domain: self._windows.get(reading.domain) or MinuteWindow()
            for reading in readings
        }
        for domain, draw, peak_watts, has_bound in readings:
            self._windows[domain].add(now, draw, has_bound=has_bound)
            if peak_watts and draw["watts"] is not None:
                highest_draw, highest_peak = self._peaks.get(domain, (0, 0))
                self._peaks[domain] = (
                    max(highest_draw, draw["watts"]),
                    max(highest_peak, peak_watts),
                )

    def _take_minute(self) -> tuple[float, bytes]:
        lines = [f"{key} {value!r}\n" for key, value in self._samples()]
        self._values.clear()
        self._peaks.clear()
        return self._unix_clock(), "".join(lines).encode()

    def _samples(self) -> Iterator[tuple[str, float]]:
        for (name, gpu), values in self._values.items():
            step = _STEPS.get(name, 1)
            key = series_key(name, {"uuid": gpu} if gpu else {})
            yield key, round(round(fmean(values) / step) * step, 2)
        for domain, window in self._windows.items():
            labels = {"domain": domain}
            if minute := window.take_highest():
                name = series.MINUTE_DRAW if minute.is_complete else series.PARTIAL_DRAW
                yield series_key(name, labels), round(minute.draw_watts)
                if (maximum_watts := round(window.take_maximum_watts())) > round(minute.draw_watts):
                    yield series_key(series.MAXIMUM_DRAW, labels), maximum_watts
                if minute.bound_watts is None:
                    yield series_key(series.NO_BOUND, labels), 1
                else:
                    yield series_key(series.BOUND, labels), minute.bound_watts
                if minute.is_estimated:
                    yield series_key(series.ESTIMATED, labels), 1
            if domain in self._peaks:
                highest_draw, peak_watts = self._peaks[domain]
                yield series_key(series.HIGHEST_DRAW, labels), highest_draw
                yield series_key(series.PEAK, labels), peak_watts


def node_readings(snapshot: Snapshot) -> Iterator[tuple[str, str, float | None]]:
    """Yield the series, subject and value of each reading that the minute history keeps."""
    if (node := snapshot.power.node) is not None:
        yield series.NODE_ESTIMATE if node.is_estimated else series.NODE_DRAW, "", node.power_watts
    for gpu in snapshot.gpus:
        if (reading := gpu.reading) is not None:
            yield series.GPU_DRAW, gpu.uuid, reading.power_watts
            yield series.GPU_UTILIZATION, gpu.uuid, reading.utilization_ratio
            yield series.GPU_MEMORY, gpu.uuid, reading.memory_used_bytes
            yield series.GPU_TEMPERATURE, gpu.uuid, reading.temperature_celsius
    yield series.HOST_CPU, "", snapshot.cpu_usage.utilization_ratio
    if (memory := snapshot.memory) and memory.total_bytes and memory.usable_bytes is not None:
        yield series.HOST_MEMORY, "", 1 - memory.usable_bytes / memory.total_bytes
    disk_ratios = [
        used_bytes / (used_bytes + disk.available_bytes)  # as df(1) and the console show it
        for disk in snapshot.filesystems
        if (used_bytes := disk.size_bytes - disk.free_bytes) > 0 and not disk.mount.read_only
    ]
    yield series.HOST_DISK, "", max(disk_ratios, default=None)

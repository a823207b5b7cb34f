"""Selects the recorded samples of the work that is on a GPU now, for previews. No I/O.

One reading of a job that pauses shows either a pause or a burst. The job's last minutes show both,
and the jobs that ran before it say nothing about the present load.
"""

from collections.abc import Iterable, Mapping, Sequence
from statistics import fmean

from esnode.power.capacity.demand import GpuSample
from esnode.power.capacity.model import MeterLine
from esnode.power.capacity.sampling import resample
from esnode.power.measure.demand._hold import HOLD_SECONDS
from esnode.power.report._held_demand import present_work_count

RECENT_MS = int(1000 * HOLD_SECONDS)
STEP_MS = 5000
FRESH_MS = 65_000
"""A record without a newer sample may not show the present work. Power is read once a minute."""
WORK_SECONDS_MIN = 20
"""A shorter record may hold only the ramp at a job's start, which no budget slows."""


def present_work(
    recorded: dict[int, GpuSample], present: GpuSample, highest_watts: float, now_ms: int
) -> list[GpuSample]:
    """Return samples of the present work, `STEP_MS` apart, of which the last is `present`."""
    times = sorted(time_ms for time_ms in recorded if time_ms < now_ms)
    if not times or now_ms - times[-1] > FRESH_MS:
        return [present]
    present = present._replace(job=recorded[times[-1]].job)
    count = present_work_count([*(recorded[time_ms] for time_ms in times), present], highest_watts)
    # The work's first sample may show its ramp.
    times = times[len(times) - count + 2 :]
    if not times or now_ms - times[0] < 1000 * WORK_SECONDS_MIN:
        return [present]
    instants = range(now_ms - (now_ms - times[0]) // STEP_MS * STEP_MS, now_ms, STEP_MS)
    return [*resample({time_ms: recorded[time_ms] for time_ms in times}, instants), present]


def repeated(samples: list[GpuSample], count: int) -> list[GpuSample]:
    """Extend the samples of a young job into the past, by repeating them."""
    return [samples[index % len(samples)] for index in range(-count, 0)]


def through_present_work(
    line: MeterLine, pairs: Mapping[int, tuple[float, float]], work: Iterable[Sequence[GpuSample]]
) -> MeterLine:
    """Shift a fitted line, so that it is right for the later half of the youngest recorded work.

    `pairs` has the GPUs' draw and the node's, by time. A node's meter and fans follow a job's start
    late, so a fit to a few minutes understates what the node draws under that job.
    """
    counts = [len(samples) for samples in work if len(samples) > 1]
    if not counts:
        return line
    from_ms = max(pairs) - min(counts) * STEP_MS // 2
    base_watts = fmean(
        node_watts - line.slope * gpu_watts
        for time_ms, (gpu_watts, node_watts) in pairs.items()
        if time_ms >= from_ms
    )
    return line._replace(base_watts=base_watts)

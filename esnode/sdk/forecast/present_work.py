"""Selects the recorded samples of the work that is on a GPU now, for previews. No I/O.

One reading of a job that pauses shows either a pause or a burst. The job's last minutes show both,
and the jobs that ran before it say nothing about the present load.
"""

from esnode.power.forecast.demand import GpuSample
from esnode.power.forecast.sampling import resample
from esnode.power.measure.demand.hold import HOLD_SECONDS
from esnode.power.report.held_demand import present_work_count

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

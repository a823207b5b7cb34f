"""Fits a node's meter, which is late and averages, to a short record of its GPUs' draw.

Readings of the same instant then describe different loads. A plain fit to a few minutes of them
understates what the node draws under a job that has just started, and overstates it after a cut.
"""

from collections.abc import Iterator, Sequence
from statistics import fmean

from esnode.power.capacity.demand import fit_meter
from esnode.power.capacity.model import MeterLine

_DELAY_COUNTS = range(7)
_WINDOW_COUNTS = range(1, 13)
"""In readings, which are usually 5 s apart: a delay of up to 30 s, and a mean of up to a minute."""


def fit_late_meter(gpu_watts: Sequence[float], node_watts: Sequence[float]) -> MeterLine:
    """Fit consecutive readings, with the delay and the averaging that leave the smallest error."""
    fits = []
    for seen in _as_meters_see(gpu_watts):
        # The meter's first readings describe a load from before the record.
        metered = node_watts[-len(seen) :]
        line = fit_meter(seen, metered)
        errors = (
            node - line.base_watts - line.slope * gpu
            for gpu, node in zip(seen, metered, strict=True)
        )
        fits.append((fmean([error**2 for error in errors]), line))
    _, best = min(fits)
    return best


def _as_meters_see(watts: Sequence[float]) -> Iterator[list[float]]:
    """Yield, for each kind of meter, the draws that its last readings describe.

    Each series covers over half of the readings, because a few would fit by chance.
    """
    for window in _WINDOW_COUNTS:
        means = [fmean(watts[end - window : end]) for end in range(window, len(watts) + 1)]
        for delay in _DELAY_COUNTS:
            if (count := len(means) - delay) > len(watts) / 2:
                yield means[:count]

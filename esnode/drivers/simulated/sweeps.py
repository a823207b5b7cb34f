"""Measured power sweeps in the CSV format of the Zeus traces.

A *sweep* runs the same training job at several power limits, and records its speed and draw at
each. Zeus is a research project on the energy of training, which publishes such measurements.
"""

from pathlib import Path
from statistics import fmean
from typing import Annotated, NamedTuple

import msgspec

from esnode.base.inputs.table import read_table
from esnode.drivers.simulated.machine import SweepPoint

_Positive = Annotated[float, msgspec.Meta(ge=1e-9, le=1e12)]


class _Row(msgspec.Struct):
    dataset: str
    network: str
    batch_size: str
    optimizer: str
    power_limit: Annotated[float, msgspec.Meta(ge=1, le=1e9)]
    time_per_epoch: _Positive
    average_power: _Positive


class Step(NamedTuple):
    """The time for a unit of work, and the mean draw, at one limit."""

    seconds: float
    draw_watts: float

    @property
    def joules(self) -> float:
        """The energy for a unit of work."""
        return self.seconds * self.draw_watts


Sweep = dict[int, Step]
"""By power limit in watts."""


def read_sweeps(path: Path) -> dict[str, Sweep]:
    """Return sweeps by ``dataset/network/batch_size/optimizer``, averaging repeated steps.

    Raises:
        BadDocument: the file is unreadable or invalid.
    """
    runs: dict[tuple[str, int], list[_Row]] = {}
    for row in read_table(path, _Row):
        name = f"{row.dataset}/{row.network}/{row.batch_size}/{row.optimizer}"
        runs.setdefault((name, round(row.power_limit)), []).append(row)
    sweeps: dict[str, Sweep] = {}
    for (name, watts), rows in sorted(runs.items()):
        sweeps.setdefault(name, {})[watts] = Step(
            fmean(row.time_per_epoch for row in rows), fmean(row.average_power for row in rows)
        )
    return sweeps


def points_of(sweep: Sweep) -> tuple[SweepPoint, ...]:
    """Scale a sweep to its highest limit, so that any simulated GPU can replay it."""
    top = max(sweep)
    return tuple(
        SweepPoint(
            limit_ratio=watts / top,
            draw_ratio=step.draw_watts / top,
            speed_ratio=sweep[top].seconds / step.seconds,
        )
        for watts, step in sorted(sweep.items())
    )

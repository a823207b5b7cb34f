"""Compares the work that simulated GPUs did with what they would have done under static caps."""

from collections.abc import Iterable
from pathlib import Path

from cluster.base.structs import replace
from esnode.drivers.simulated.machine import Gpu
from esnode.drivers.simulated.parts import PARTS
from esnode.drivers.simulated.physics import operate, performance_ratio
from esnode.drivers.simulated.store import Store
from esnode.drivers.simulated.truth import PhysicalTruth

_STEP_SECONDS = 0.25


def gain_ratio(machines: Iterable[Path], static_ratio: float, since_seconds: float) -> float | None:
    """Return the extra work since then, from the machines' own history; None without work.

    Static caps hold every GPU at `static_ratio` of the way from its lowest limit to its highest.
    """
    done = static = 0.0
    for path in machines:
        store = Store(path)
        truth = PhysicalTruth(store.history(), host_boot_id=store.clocks.host_boot_id())
        for step in range(int((store.clocks.now_seconds() - since_seconds) / _STEP_SECONDS)):
            machine = truth.machine_at(since_seconds + step * _STEP_SECONDS)
            if machine is None:
                continue
            for gpu in machine.gpus:
                low = PARTS[gpu.part].limit_min_watts
                high = PARTS[gpu.part].limit_max_watts
                capped = replace(gpu, limit_in_force_watts=round(low + static_ratio * (high - low)))
                done += work(gpu, machine.inlet_celsius)
                static += work(capped, machine.inlet_celsius)
    return done / static - 1 if static else None


def work(gpu: Gpu, inlet_celsius: float) -> float:
    """Return the work that a GPU does at this inlet temperature, relative to full speed."""
    return gpu.load.ratio * (performance_ratio(gpu, operate(gpu, inlet_celsius)) or 0.0)

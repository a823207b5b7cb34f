"""Compares the work that simulated GPUs did with what they would have done without limits."""

from collections.abc import Iterable
from pathlib import Path

from cluster.base.structs import replace
from esnode.drivers.simulated.machine import Gpu
from esnode.drivers.simulated.parts import PARTS
from esnode.drivers.simulated.physics import operate, performance_ratio
from esnode.drivers.simulated.store import Store
from esnode.drivers.simulated.truth import PhysicalTruth

_STEP_SECONDS = 0.25


def slowdown_ratio(machines: Iterable[Path], since_seconds: float) -> float | None:
    """Return the work lost since then, from the machines' own history; None without work."""
    done = possible = 0.0
    for path in machines:
        store = Store(path)
        truth = PhysicalTruth(store.history(), host_boot_id=store.clocks.host_boot_id())
        for step in range(int((store.clocks.now_seconds() - since_seconds) / _STEP_SECONDS)):
            machine = truth.machine_at(since_seconds + step * _STEP_SECONDS)
            if machine is None:
                continue
            for gpu in machine.gpus:
                uncapped = replace(gpu, limit_in_force_watts=PARTS[gpu.part].limit_max_watts)
                done += work(gpu, machine.inlet_celsius)
                possible += work(uncapped, machine.inlet_celsius)
    return max(0.0, 1 - done / possible) if possible else None


def work(gpu: Gpu, inlet_celsius: float) -> float:
    """Return the work that a GPU does at this inlet temperature, relative to full speed."""
    return gpu.load.ratio * (performance_ratio(gpu, operate(gpu, inlet_celsius)) or 0.0)

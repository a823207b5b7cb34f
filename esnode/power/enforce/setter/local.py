"""Builds the setter for this machine's devices, in the agent or in the root helper.

The *setter* is the privileged component that writes power limits: to GPUs through their driver, and
to CPUs through RAPL.
"""

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

import trio

from esnode.config import Config
from esnode.drivers.accelerators import AcceleratorScanner
from esnode.drivers.calls import DeviceCalls
from esnode.drivers.limits.gpu import GpuLimits
from esnode.drivers.limits.rapl import RaplLimits
from esnode.model.readings.gpu import GpuIdentity
from esnode.power.enforce.setter.journal import Journal
from esnode.power.enforce.setter.setter import PowerSetter
from esnode.telemetry.registry import Hardware

_ARCHIVE_BYTES_MAX = 64 << 20


class _TrackedGpuLimits(GpuLimits):
    """Remembers every GPU that the driver has listed, also across a driver reload."""

    seen: Mapping[str, GpuIdentity] = {}

    def _open(self) -> None:
        super()._open()
        self.seen = {**self.seen, **self._gpus}


def _start_cached_thread(function: Callable[[], None]) -> None:
    """Reuse an idle thread of trio's cache, which needs no event loop."""
    trio.lowlevel.start_thread_soon(function, lambda outcome: None)


def make_local_setter(config: Config, hardware: Hardware, journal_folder: Path) -> PowerSetter:
    """Build a setter that writes to the hardware directly. Opens no device."""
    gpus = _TrackedGpuLimits(hardware.new_driver_session(memory=journal_folder))
    make_calls = partial(DeviceCalls, start_thread=_start_cached_thread)
    journal = Journal(journal_folder, archive_bytes_max=_ARCHIVE_BYTES_MAX)
    if hardware.is_simulated:
        return PowerSetter((gpus,), journal, make_calls=make_calls)
    scanner = AcceleratorScanner(Path(config.sysfs_path))
    return PowerSetter(
        (gpus, RaplLimits(config.sysfs_path, memory=journal_folder)),
        journal,
        make_calls=make_calls,
        scan_bus=lambda: scanner.unbounded(gpus.seen.values()),
    )

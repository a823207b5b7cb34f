"""Builds the setter for this machine's devices, in the agent or in the root helper."""

from pathlib import Path

from esnode.config import Config
from esnode.drivers.limits.gpu import GpuLimits
from esnode.drivers.limits.rapl import RaplLimits
from esnode.power.setter.journal import Journal
from esnode.power.setter.setter import PowerSetter
from esnode.telemetry.registry import Hardware


def make_local_setter(config: Config, hardware: Hardware, journal_folder: Path) -> PowerSetter:
    """Build a setter that writes to the hardware directly. Opens no device."""
    gpus = GpuLimits(hardware.another_driver())
    return PowerSetter(
        (gpus,) if hardware.is_simulated else (gpus, RaplLimits(config.sysfs_path)),
        Journal(journal_folder),
    )

"""Opens and reads the sysfs (DRM) GPU back end on a fake directory tree with AMD GPUs."""

from pathlib import Path

from esnode.drivers.drm import Amd, DrmDriver
from esnode.model.readings.gpu import GpuReading


def driver_of(root: Path, **more: object) -> DrmDriver:
    vendor = Amd(sysfs=root / "sys", procfs=root / "proc")
    return DrmDriver(vendor, sysfs=root / "sys", procfs=root / "proc", **more)  # type: ignore[arg-type]


def read(root: Path) -> GpuReading:
    driver = driver_of(root)
    return driver.read(driver.discover().gpus[0])

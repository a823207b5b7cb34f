"""AMD and Intel GPU drivers based on sysfs; no vendor library is needed."""

from esnode.drivers.drm.amd import Amd
from esnode.drivers.drm.driver import DrmDriver
from esnode.drivers.drm.intel import Intel

__all__ = ["Amd", "DrmDriver", "Intel"]

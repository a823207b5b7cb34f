"""Power limit back ends for GPUs and CPUs."""

from esnode.drivers.limits.base import FoundDevices, LimitDevices
from esnode.drivers.limits.gpu import GpuLimits
from esnode.drivers.limits.rapl import RaplLimits

__all__ = ["FoundDevices", "GpuLimits", "LimitDevices", "RaplLimits"]

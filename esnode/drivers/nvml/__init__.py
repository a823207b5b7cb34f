"""NVIDIA GPU driver, the only package that imports `pynvml`.

Use only `driver`, which defers that import until the first discovery.
"""

from esnode.drivers.nvml.driver import NvmlDriver

__all__ = ["NvmlDriver"]

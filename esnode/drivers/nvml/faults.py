"""Classification of NVML return codes, and their messages."""

import pynvml

from cluster.base import system
from esnode.drivers.base import DriverUnavailable
from esnode.drivers.nvml.errors import DeviceGone
from esnode.model.codes import ReasonCode

UNSUPPORTED_CODES = frozenset(
    {
        pynvml.NVML_ERROR_NOT_SUPPORTED,
        pynvml.NVML_ERROR_FUNCTION_NOT_FOUND,
        pynvml.NVML_ERROR_VGPU_ECC_NOT_SUPPORTED,
        pynvml.NVML_ERROR_ARGUMENT_VERSION_MISMATCH,
        pynvml.NVML_ERROR_DEPRECATED,
    }
)
"""Results that are unlikely to change while this driver is loaded."""

SESSION_CODES = frozenset({pynvml.NVML_ERROR_UNINITIALIZED, pynvml.NVML_ERROR_DRIVER_NOT_LOADED})
"""The session is invalid: the driver was unloaded or the library was shut down."""

LOST_CODES = frozenset(
    {
        pynvml.NVML_ERROR_GPU_IS_LOST,
        pynvml.NVML_ERROR_RESET_REQUIRED,
        pynvml.NVML_ERROR_GPU_NOT_FOUND,
    }
)
"""One device has fallen off the bus, or needs a reset: its handle is invalid."""

OLDEST_DRIVER_BRANCH = 410

_ADVICE = {
    pynvml.NVML_ERROR_LIBRARY_NOT_FOUND: (
        "libnvidia-ml.so.1 not found: no NVIDIA driver on this machine, or its library is not "
        "visible here (in a container, ask its runtime for the `utility` capability)"
        if system.IS_LINUX
        else f"no NVIDIA driver is installed on this {system.NAME} machine"
    ),
    pynvml.NVML_ERROR_DRIVER_NOT_LOADED: (
        "the NVIDIA kernel module is not loaded, though its library is installed: "
        "try `modprobe nvidia` and read `dmesg`; if /dev/nvidiactl is missing, enable "
        "nvidia-persistenced"
        if system.IS_LINUX
        else "the NVIDIA driver is installed, but not running"
    ),
    pynvml.NVML_ERROR_LIB_RM_VERSION_MISMATCH: (
        "driver mismatch: the NVIDIA library and the loaded kernel module have different "
        "versions, usually after an upgrade: reload the module or reboot, and restart containers"
    ),
    pynvml.NVML_ERROR_FUNCTION_NOT_FOUND: (
        f"the NVIDIA driver is older than the oldest supported one, {OLDEST_DRIVER_BRANCH}: "
        "upgrade the driver"
    ),
    pynvml.NVML_ERROR_NO_PERMISSION: (
        "no permission to open the NVIDIA devices: the agent's user needs read and write access "
        "to /dev/nvidiactl and /dev/nvidia* (on SUSE, the group video)"
    ),
}

_CODE_NAMES: dict[int, str] = {
    value: name.removeprefix("NVML_ERROR_")
    for name, value in vars(pynvml).items()
    if name.startswith("NVML_ERROR_") and isinstance(value, int)
}


def name_code(code: int) -> str:
    """Format a return code, such as ``NOT_SUPPORTED (3)``."""
    return f"{_CODE_NAMES.get(code, 'unknown code')} ({code})"


def describe(function: str, code: int) -> str:
    """Format a function name and its return code."""
    return f"{function}: {name_code(code)}"


def raise_if_gone(function: str, code: int) -> None:
    """Raise `DeviceGone` if the code invalidates the device handle or the session."""
    if code in LOST_CODES or code in SESSION_CODES:
        raise DeviceGone(describe(function, code), is_session_void=code in SESSION_CODES)


def explain_unavailable(function: str, code: int, details: str = "") -> DriverUnavailable:
    """Build a `DriverUnavailable` error with a suggested remedy."""
    advice = _ADVICE.get(code, "NVML failed to initialize")
    is_missing = code == pynvml.NVML_ERROR_LIBRARY_NOT_FOUND
    return DriverUnavailable(
        f"{advice}{details} [{describe(function, code)}]",
        is_absent=is_missing,
        code=ReasonCode.NVML_MISSING.value if is_missing else "",
    )

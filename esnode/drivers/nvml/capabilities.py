"""States what an NVIDIA GPU and its driver can do."""

import pynvml

from esnode.drivers.nvml.faults import OLDEST_DRIVER_BRANCH
from esnode.drivers.nvml.fields import NvmlFieldReader, Values
from esnode.drivers.nvml.older_functions import older_driver_model
from esnode.model.readings.gpu import GpuIdentity, GpuProcess
from esnode.model.readings.host import Absence

# NVML_DRIVER_WDDM: the Windows Display Driver Model.
_WDDM = 0


def check_driver_age(version: str | None) -> tuple[Absence, ...]:
    """Report a driver that is older than any that esnode is tested with."""
    branch = (version or "").partition(".")[0]
    if not (branch.isascii() and branch.isdigit()) or int(branch) >= OLDEST_DRIVER_BRANCH:
        return ()
    reason = (
        f"NVIDIA driver {version} is older than the oldest supported one, "
        f"{OLDEST_DRIVER_BRANCH}. Values and faults may be missed; upgrade the driver"
    )
    return (Absence(what="supported driver", reason=reason),)


def read_limit_control(fields: NvmlFieldReader) -> Values:
    """State whether the limits that `fields` has just read can be set and confirmed.

    A laptop's GPU has a range but no requested limit, because only its firmware sets the limit.
    """
    names = ("power_limit_requested_watts", "power_limit_enforced_watts")
    return {"is_limit_read_only": any(map(fields.is_unsupported, names))}


def read_driver_model(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """State whether Windows manages the GPU's memory, as it does for WSL too."""
    first_absent = len(fields.absent)
    versions = (pynvml.nvmlDeviceGetDriverModel, older_driver_model)
    models = fields.take_newest("driver_model", versions, fields.handle)
    del fields.absent[first_absent:]  # Linux has no driver model
    return {"are_memory_owners_hidden": models is not None and models[0] == _WDDM}


def are_owners_hidden(fields: NvmlFieldReader, processes: tuple[GpuProcess, ...] | None) -> bool:
    """Whether the process lists that `fields` has just read cannot explain the memory in use."""
    if fields.is_unsupported("processes.compute"):
        return True
    return any(
        process.kind == "graphics" and process.memory_used_bytes is None
        for process in processes or ()
    )

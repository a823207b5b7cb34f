"""Reads device attributes that are constant while the driver is loaded.

A *superchip* is a module that combines a Grace CPU with GPUs, such as the GH200 or GB200.
"""

import pynvml

from esnode.drivers.nvml.fields import FieldId, NvmlFieldReader, UnsupportedFields
from esnode.model.readings.gpu import GpuIdentity

_ARCHITECTURE_NAMES = {
    pynvml.NVML_DEVICE_ARCH_KEPLER: "kepler",
    pynvml.NVML_DEVICE_ARCH_MAXWELL: "maxwell",
    pynvml.NVML_DEVICE_ARCH_PASCAL: "pascal",
    pynvml.NVML_DEVICE_ARCH_VOLTA: "volta",
    pynvml.NVML_DEVICE_ARCH_TURING: "turing",
    pynvml.NVML_DEVICE_ARCH_AMPERE: "ampere",
    pynvml.NVML_DEVICE_ARCH_ADA: "ada",
    pynvml.NVML_DEVICE_ARCH_HOPPER: "hopper",
    10: "blackwell",  # these two are missing from older bindings
    13: "rubin",
}

# NVML_FI_DEV_POWER_AVERAGE and NVML_FI_DEV_POWER_CURRENT_LIMIT, with NVML_POWER_SCOPE_MODULE.
MODULE_POWER: FieldId = (185, 1)
"""Combined GPU and CPU draw of a superchip."""
MODULE_LIMIT: FieldId = (190, 1)
"""The limit on that draw. A GPU's enforced limit does not show it."""

PRE_AMPERE = frozenset({"kepler", "maxwell", "pascal", "volta", "turing"})

_GA100_DEVICE_IDS = range(0x2080, 0x2100)
"""PCI device ids of the A100, A800, A30 and their siblings. Source: the PCI ID repository."""

_NOT_AVAILABLE = 0xFFFFFFFF

_NUMA_WORDS = 16
"""64-bit words of the node mask: 1024 nodes, the most that Linux can be built for."""


def read_identity(handle: pynvml.c_nvmlDevice_t, *, uuid: str, index: int) -> GpuIdentity:
    """Read a device's identity; unavailable fields are None.

    Raises:
        DeviceGone: the device or the session is invalid.
    """
    fields = NvmlFieldReader(handle, UnsupportedFields())
    pci = fields.take("pci", pynvml.nvmlDeviceGetPciInfo_v3, handle)
    return GpuIdentity(
        uuid=uuid,
        index=index,
        name=fields.take("name", pynvml.nvmlDeviceGetName, handle) or "unknown NVIDIA GPU",
        vendor="nvidia",
        pci_bus_id=None if pci is None else pci.busId.lower() or None,
        serial=_take_serial(fields),
        vbios_version=fields.take("vbios_version", pynvml.nvmlDeviceGetVbiosVersion, handle),
        architecture=_take_architecture(fields),
        minor_number=fields.take("minor_number", pynvml.nvmlDeviceGetMinorNumber, handle),
        numa_node=_take_numa_node(fields),
        pci_device_id=None if pci is None else f"0x{pci.pciDeviceId:08x}",
        pci_subsystem_id=None if pci is None else f"0x{pci.pciSubSystemId:08x}",
        board_id=fields.take("board_id", pynvml.nvmlDeviceGetBoardId, handle),
        is_mig_supported=_take_mig_support(fields),
        # Other models fail or return 0.
        is_superchip=bool(fields.take_field_values({"module": MODULE_POWER}).get("module")),
    )


def is_power_usage_averaged(identity: GpuIdentity) -> bool:
    """Whether `nvmlDeviceGetPowerUsage` gives a 1 s average on this part and not the present draw.

    Source: nvml.h, nvmlDeviceGetPowerUsage: averaged on Ampere (except GA100) and newer. A driver
    too old to name the architecture serves nothing newer than Turing.
    """
    if identity.architecture is None or identity.architecture in PRE_AMPERE:
        return False
    if identity.pci_device_id is None:
        return True
    # The upper half is the device, the lower half the vendor.
    return (int(identity.pci_device_id, 16) >> 16) not in _GA100_DEVICE_IDS


def _take_serial(fields: NvmlFieldReader) -> str | None:
    serial = fields.take("serial", pynvml.nvmlDeviceGetSerial, fields.handle)
    # Boards without a serial number say "0" or nothing.
    return serial if serial is not None and serial.strip("0 ") else None


def _take_architecture(fields: NvmlFieldReader) -> str | None:
    number = fields.take("architecture", pynvml.nvmlDeviceGetArchitecture, fields.handle)
    if number is None or number == _NOT_AVAILABLE:
        return None
    return _ARCHITECTURE_NAMES.get(number, f"architecture {number}")


def _take_numa_node(fields: NvmlFieldReader) -> int | None:
    """Return the nearest NUMA node, if there is exactly one.

    nvmlDeviceGetNumaNodeId is different: it returns the node of CPU-coherent GPU memory.
    """
    words = fields.take(
        "numa_node",
        pynvml.nvmlDeviceGetMemoryAffinity,
        fields.handle,
        _NUMA_WORDS,
        pynvml.NVML_AFFINITY_SCOPE_NODE,
    )
    nodes = [
        64 * position + bit
        for position, word in enumerate(words or ())
        for bit in range(64)
        if word >> bit & 1
    ]
    return nodes[0] if len(nodes) == 1 else None


def _take_mig_support(fields: NvmlFieldReader) -> bool | None:
    mode = fields.take("mig", pynvml.nvmlDeviceGetMigMode, fields.handle)
    if mode is not None:
        return True
    refusal = fields.absent[-1].reason
    return False if "NOT_SUPPORTED" in refusal else None

"""Reads ECC errors, retired memory, PCIe link state and device modes from NVML.

*Volatile* ECC counts start when the driver is loaded, and *aggregate* counts cover the life of the
board. A GPU stops using faulty memory by *retiring* a page or, since Ampere, by *remapping* a row
to a spare one. ``fields.take(what, function, *arguments)`` calls NVML, and returns None if the call
fails.
"""

from collections.abc import Callable

import pynvml

from cluster.base.structs import replace
from esnode.drivers.nvml.fields import NvmlFieldReader, Values
from esnode.drivers.nvml.identity import PRE_AMPERE
from esnode.model.readings.gpu import EXCLUSIVE, PROHIBITED, EccCount, GpuIdentity

_ERRORS = (
    ("corrected", pynvml.NVML_MEMORY_ERROR_TYPE_CORRECTED),
    ("uncorrected", pynvml.NVML_MEMORY_ERROR_TYPE_UNCORRECTED),
)
_SCOPES = (
    ("volatile", pynvml.NVML_VOLATILE_ECC),
    ("aggregate", pynvml.NVML_AGGREGATE_ECC),
)
_LOCATIONS = (
    ("device_memory", pynvml.NVML_MEMORY_LOCATION_DEVICE_MEMORY),
    ("sram", pynvml.NVML_MEMORY_LOCATION_SRAM),
    ("l1_cache", pynvml.NVML_MEMORY_LOCATION_L1_CACHE),
    ("l2_cache", pynvml.NVML_MEMORY_LOCATION_L2_CACHE),
    ("register_file", pynvml.NVML_MEMORY_LOCATION_REGISTER_FILE),
    ("texture_memory", pynvml.NVML_MEMORY_LOCATION_TEXTURE_MEMORY),
    ("cbu", pynvml.NVML_MEMORY_LOCATION_CBU),
)

_RETIRED_PAGE_FIELDS = {
    "retired_pages.multiple_single_bit_ecc_errors": (pynvml.NVML_FI_DEV_RETIRED_SBE, 0),
    "retired_pages.double_bit_ecc_error": (pynvml.NVML_FI_DEV_RETIRED_DBE, 0),
}


def read_ecc(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read total ECC error counts."""
    mode = fields.take("is_ecc_enabled", pynvml.nvmlDeviceGetEccMode, fields.handle)
    return {
        "is_ecc_enabled": None if mode is None else bool(mode[0]),
        "ecc": tuple(_count_errors(fields, "total", None)),
    }


def read_volatile_errors(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read the two counts that every new ECC error raises. `read_ecc` explains missing ones."""
    first_absent = len(fields.absent)
    counts = tuple(
        fields.take(
            f"ecc.total.{error}.volatile",
            pynvml.nvmlDeviceGetTotalEccErrors,
            fields.handle,
            error_type,
            pynvml.NVML_VOLATILE_ECC,
        )
        for error, error_type in _ERRORS
    )
    del fields.absent[first_absent:]
    return {"ecc": counts}


def read_ecc_by_location(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read ECC error counts by location, which takes 28 calls."""
    counts: list[EccCount] = []
    for location, location_type in _LOCATIONS:
        counts += _count_errors(fields, location, location_type)
    return {"ecc": tuple(counts)}


def _count_errors(
    fields: NvmlFieldReader, location: str, location_type: int | None
) -> list[EccCount]:
    """Read a location's four counters, recording one absence if all fail alike."""
    counts: list[EccCount] = []
    first_absent = len(fields.absent)
    for error, error_type in _ERRORS:
        for scope, counter_type in _SCOPES:
            what = f"ecc.{location}.{error}.{scope}"
            if location_type is None:
                errors_total = fields.take(
                    what,
                    pynvml.nvmlDeviceGetTotalEccErrors,
                    fields.handle,
                    error_type,
                    counter_type,
                )
            else:
                errors_total = fields.take(
                    what,
                    pynvml.nvmlDeviceGetMemoryErrorCounter,
                    fields.handle,
                    error_type,
                    counter_type,
                    location_type,
                )
            if errors_total is not None:
                counts.append(
                    EccCount(error=error, scope=scope, location=location, errors_total=errors_total)
                )
    reasons = {absence.reason for absence in fields.absent[first_absent:]}
    if not counts and len(reasons) == 1:
        fields.absent[first_absent:] = [replace(fields.absent[-1], what=f"ecc.{location}")]
    return counts


def read_lost_memory(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read retired pages (before Ampere) or remapped rows."""
    if identity.architecture in PRE_AMPERE or _predates_row_remapping(identity):
        values = fields.take_field_values(_RETIRED_PAGE_FIELDS)
        return {
            "retired_pages": tuple(
                (what.removeprefix("retired_pages."), int(values[what]))
                for what in _RETIRED_PAGE_FIELDS
                if what in values
            ),
        }
    rows = fields.take("remapped_rows", pynvml.nvmlDeviceGetRemappedRows, fields.handle)
    if rows is None:
        return {}
    corrected, uncorrected, is_pending, has_failed = rows
    return {
        "remapped_rows": (("corrected", corrected), ("uncorrected", uncorrected)),
        "is_remap_pending": bool(is_pending),
        "is_remap_failed": bool(has_failed),
    }


def _predates_row_remapping(identity: GpuIdentity) -> bool:
    """Whether the driver is older than 450. Such a driver names no architecture either."""
    if identity.architecture is not None:
        return False
    try:
        pynvml._nvmlGetFunctionPointer("nvmlDeviceGetRemappedRows")
    except pynvml.NVMLError:
        return True
    return False


def read_pcie(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read PCIe link state, but not throughput, which blocks for 20 ms."""
    return _take_numbers(
        fields,
        pcie_link_generation=pynvml.nvmlDeviceGetCurrPcieLinkGeneration,
        pcie_link_width=pynvml.nvmlDeviceGetCurrPcieLinkWidth,
        pcie_replays_total=pynvml.nvmlDeviceGetPcieReplayCounter,
    )


def read_best_pcie(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read the maximum PCIe generation and width."""
    return _take_numbers(
        fields,
        pcie_link_generation_max=pynvml.nvmlDeviceGetMaxPcieLinkGeneration,
        pcie_link_width_max=pynvml.nvmlDeviceGetMaxPcieLinkWidth,
    )


def _take_numbers(
    fields: NvmlFieldReader, **functions: Callable[[pynvml.c_nvmlDevice_t], int]
) -> Values:
    """Call each function with the device's handle, and return the results by keyword."""
    return {what: fields.take(what, ask, fields.handle) for what, ask in functions.items()}


_COMPUTE_MODES = {
    pynvml.NVML_COMPUTEMODE_DEFAULT: "DEFAULT",
    pynvml.NVML_COMPUTEMODE_EXCLUSIVE_THREAD: EXCLUSIVE,
    pynvml.NVML_COMPUTEMODE_EXCLUSIVE_PROCESS: EXCLUSIVE,
    pynvml.NVML_COMPUTEMODE_PROHIBITED: PROHIBITED,
}


def read_modes(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read persistence mode, MIG mode and compute mode."""
    persistence = fields.take(
        "is_persistence_enabled", pynvml.nvmlDeviceGetPersistenceMode, fields.handle
    )
    mig = fields.take("is_mig_enabled", pynvml.nvmlDeviceGetMigMode, fields.handle)
    compute = fields.take("compute_mode", pynvml.nvmlDeviceGetComputeMode, fields.handle)
    return {
        "is_persistence_enabled": None if persistence is None else bool(persistence),
        "is_mig_enabled": None if mig is None else bool(mig[0]),
        "compute_mode": None if compute is None else _COMPUTE_MODES.get(compute),
    }

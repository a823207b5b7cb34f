"""Tells a GPU's precautionary memory repair from one that follows lost data."""

from esnode.readings.snapshot import GpuState


def is_repair_precautionary(gpu: GpuState) -> bool:
    """Whether a row or page awaits a reset, and only corrected errors have ever caused one to.

    Unknown counts are no evidence.
    """
    reading = gpu.reading
    if reading is None or gpu.has_new_ecc_errors:
        return False
    if reading.is_remap_pending:
        rows = dict(reading.remapped_rows)
        return bool(rows.get("corrected")) and rows.get("uncorrected") == 0
    if gpu.detail and gpu.detail.is_retirement_pending:
        pages = dict(reading.retired_pages)
        has_corrected = bool(pages.get("multiple_single_bit_ecc_errors"))
        return has_corrected and pages.get("double_bit_ecc_error") == 0
    return False

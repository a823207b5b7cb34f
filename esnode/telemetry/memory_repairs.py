"""Tells a GPU's precautionary memory repair from one that follows lost data."""

from esnode.model.readings.snapshot import GpuState, Snapshot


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


def is_flag_unfounded(gpu: GpuState, snapshot: Snapshot) -> bool:
    """Whether a GPU reports unrepairable memory as all others do, and has never had an error.

    All four GPUs of NVIDIA's recorded Vera Rubin tray do. Details are read one GPU after another,
    so a GPU that has none yet does not contradict the others.
    """
    if gpu.reading is None or gpu.detail is None or len(snapshot.gpus) < 2:
        return False
    if not all(one.detail is None or one.detail.is_memory_unrepairable for one in snapshot.gpus):
        return False
    errors = [count.errors_total for count in gpu.reading.ecc if count.scope == "aggregate"]
    remappings = [count for _, count in gpu.reading.remapped_rows]
    return bool(errors and remappings) and not any((*errors, *remappings))

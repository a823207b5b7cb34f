"""The table of all the cluster's GPUs."""

from collections.abc import Iterator

from cluster.base.structs import replace
from esnode.base.text import room_size, short_duration
from esnode.model.documents.gpus import ClusterGpus, GpuRow
from esnode.model.job_states import GPU_STATES_IN_USE
from esnode.views.text.cluster_text import Units, cell_text
from esnode.views.text.free_gpus import drain_text, ignored_text, is_overheating, state_word
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column


def _state_text(gpu: GpuRow, units: Units) -> str:
    """Format a GPU's state. In JSON, heat and the time without use have their own keys."""
    if is_overheating(gpu):
        return "overheating"
    if gpu.get("unused_seconds") and gpu["state"] in GPU_STATES_IN_USE:
        return f"unused {short_duration(gpu['unused_seconds'])}"
    return cell_text(state_word(gpu))


def sharing_text(gpu: GpuRow) -> str:
    """Say what is left of a shared GPU; empty for any other GPU."""
    if not gpu.get("is_shared"):
        return ""
    left = gpu.get("shared_left_bytes")
    if left is None:
        return "shared, room unknown"
    text = f"shared, {room_size(left)} left"
    if gpu.get("is_room_claimed"):
        return f"{text}, which a waiting job keeps from the jobs behind it"
    return text


def _jobs_text(gpu: GpuRow) -> str | None:
    """A drain, ignored faults and the room come first, because a long list of jobs is cut."""
    jobs = ": ".join(filter(None, (sharing_text(gpu), ", ".join(gpu["jobs"]))))
    return "; ".join(filter(None, (drain_text(gpu), ignored_text(gpu), jobs))) or None


_STATE: Column[GpuRow] = fields.text("STATE", "state", keeps=5)
CLUSTER_GPU_COLUMNS: tuple[Column[GpuRow], ...] = (
    fields.text("NODE", "node_name", keeps=ALWAYS),
    fields.numeric("GPU", "index", keeps=ALWAYS),
    fields.text("MODEL", fields.gpu_model, keeps=4, is_flexible=True),
    replace(_STATE, write=_state_text),
    fields.watts("DRAW", "power_watts"),
    fields.watts("CAP", "cap_watts"),
    fields.ratio("UTIL", "utilization_ratio"),
    fields.celsius("TEMP", "temperature_celsius"),
    fields.gpu_memory(keeps=2),
    fields.text("USER", lambda row: ", ".join(row.get("users") or ()), keeps=10),
    fields.prose("JOB", _jobs_text, keeps=ALWAYS),
)


def missing_gpus(document: ClusterGpus) -> Iterator[str]:
    """Yield a note for each node whose GPUs are missing."""
    if document["warning"]:
        yield f"only this node is listed: {document['warning']}"
    for name, reason in document["unreachable"].items():
        yield f"GPUs of {name} are not listed: {reason}"
    for name, count in document.get("unidentified", {}).items():
        gpus = f"1 GPU of {name} does" if count == 1 else f"{count} GPUs of {name} do"
        yield f"{gpus} not answer and cannot be listed; run `esnode status` on that node"

"""Keeps jobs off a GPU until every source that could exclude it has answered once."""

from esnode.model.readings.sample import SourceStatus
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.gpu_problems import gpus_on_local_switches

FIRST_ANSWER_SECONDS = 30.0
"""Cold GPUs can miss the ordinary deadline. After this, `stalled_source` is the only effect."""

_EXCLUDING_COLLECTORS = ("kubelet", "job_files", "gpu_detail", "kernel_log", "gpu_events")
"""They report other schedulers' allocations, the NVLink fabric and faults."""
_UNIT_LISTINGS_MAX = 2
"""During a boot, systemd can be too busy to answer the first request in time."""


def unread_gpus(snapshot: Snapshot) -> dict[str, str]:
    """Return the GPUs that wait for a first reading, by UUID, with the reason."""
    uuids = [gpu.uuid for gpu in snapshot.gpus]
    awaited = dict.fromkeys(_without_detail_source(snapshot), "gpu_detail")
    for source in snapshot.sources:
        if source.collector in _EXCLUDING_COLLECTORS and _is_awaited(source, snapshot):
            awaited |= dict.fromkeys([source.target] if source.target else uuids, source.collector)
        elif source.collector == "units" and _are_units_awaited(source, snapshot):
            switched = [gpu.uuid for gpu in gpus_on_local_switches(snapshot)]
            awaited |= dict.fromkeys(switched, "Fabric Manager")
    return {uuid: f"waiting for the first {name} reading" for uuid, name in awaited.items()}


def _is_awaited(source: SourceStatus, snapshot: Snapshot) -> bool:
    since = source.stalled_since_seconds
    if since is None or source.last_success_at_seconds is not None:
        return source.state == "pending"
    return snapshot.taken_at_seconds - since < FIRST_ANSWER_SECONDS


def _are_units_awaited(source: SourceStatus, snapshot: Snapshot) -> bool:
    if source.state == "failed" and source.last_success_at_seconds is None:
        return source.errors_total < _UNIT_LISTINGS_MAX
    return _is_awaited(source, snapshot)


def _without_detail_source(snapshot: Snapshot) -> list[str]:
    """Return the GPUs that the detail collector has yet to discover, as after a slow NVML start."""
    states = {
        (source.collector, source.target): source.state
        for source in snapshot.sources
        if source.collector in ("gpu", "gpu_detail")
    }
    # A failed or stalled discovery may never list them, and is a warning of its own.
    if not states.get(("gpu", "")) == states.get(("gpu_detail", "")) == "ok":
        return []
    return [gpu.uuid for gpu in snapshot.gpus if ("gpu_detail", gpu.uuid) not in states]

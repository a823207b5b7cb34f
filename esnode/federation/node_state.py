"""Condense a snapshot into the node state gossiped to the rack. Stale values are omitted."""

from cluster.status.model import GPUS_MAX, GpuDigest, NodeState
from esnode.model.readings.gpu import HARMFUL_THROTTLE_REASONS
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.model.totals import sum_if_complete
from esnode.telemetry.gpu_problems import faulty_gpus

BUSY_RATIO = 0.05
"""A GPU below this utilization is idle."""


def digest(snapshot: Snapshot, *, agent_version: str, loop_lag_seconds: float | None) -> NodeState:
    """Summarize a snapshot as the node state sent to rack peers."""
    power = snapshot.power.node
    # Report all GPUs or none: a partial list would look complete.
    # A discovery that spans a change of the collection plan gives an inventory without targets.
    has_listed_gpus = snapshot.gpu_inventory and snapshot.gpu_inventory.gpus
    is_collected = not has_listed_gpus or snapshot.gpus
    has_answered = is_collected and all(state.is_up is not None for state in snapshot.gpus)
    states = snapshot.gpus if has_answered else ()
    gpus = tuple(_gpu(state) for state in states)
    faulty = faulty_gpus(snapshot)
    # Peers take healthy minus busy as free, so a faulty GPU counts as neither.
    healthy = [
        gpu
        for gpu, state in zip(gpus, states, strict=True)
        if gpu.is_up and state.uuid not in faulty
    ]
    has_inventory = snapshot.gpu_inventory is not None and has_answered
    memory = snapshot.memory
    memory_used_ratio = _memory_ratio(memory.total_bytes, memory.usable_bytes) if memory else None
    temperatures = [gpu.temperature_celsius for gpu in gpus if gpu.temperature_celsius is not None]
    return NodeState(
        agent_version=agent_version,
        power_draw_watts=None if power is None else power.power_watts,
        power_draw_source="" if power is None else power.source,
        is_power_draw_estimated=power is not None and power.is_estimated,
        power_draw_age_seconds=None if power is None else power.age_seconds,
        gpu_draw_watts=sum_if_complete(tuple(gpu.power_draw_watts for gpu in gpus)),
        gpu_cap_watts=sum_if_complete(tuple(gpu.power_cap_watts for gpu in gpus)),
        gpu_limit_watts=sum_if_complete(tuple(_limit(state) for state in states)),
        gpu_count=_gpu_count(snapshot) if has_answered else None,
        gpu_healthy_count=len(healthy) if has_inventory else None,
        gpu_busy_count=sum(_is_busy(gpu) for gpu in healthy) if has_inventory else None,
        gpus=gpus[:GPUS_MAX],
        cpu_utilization_ratio=snapshot.cpu_usage.utilization_ratio,
        memory_used_ratio=memory_used_ratio,
        temperature_max_celsius=max(temperatures, default=None),
        degradation_score=snapshot.health.score,
        flags=_flags(snapshot),
        loop_lag_seconds=loop_lag_seconds,
    )


def _gpu(state: GpuState) -> GpuDigest:
    reading = state.reading
    if reading is None:
        return GpuDigest(index=state.index or 0, is_up=False)
    is_throttled = None
    if reading.throttle_reasons is not None:
        is_throttled = any(
            reason in HARMFUL_THROTTLE_REASONS for reason in reading.throttle_reasons
        )
    return GpuDigest(
        index=state.index or 0,
        is_up=True,
        power_draw_watts=reading.power_watts,
        power_cap_watts=reading.power_limit_enforced_watts,
        utilization_ratio=reading.utilization_ratio,
        memory_used_ratio=_ratio(reading.memory_used_bytes, reading.memory_total_bytes),
        temperature_celsius=reading.temperature_celsius,
        is_throttled=is_throttled,
    )


def _gpu_count(snapshot: Snapshot) -> int | None:
    inventory = snapshot.gpu_inventory
    if inventory is None:
        return None
    found_count = max(inventory.found_count, len(snapshot.gpus))
    uncounted = sum(not gpu.lost_name for gpu in snapshot.missing_gpus)
    # Peers take a node that counts GPUs but has no draw for unreadable, which could lower caps.
    return None if uncounted and not found_count else found_count + uncounted


def _is_busy(gpu: GpuDigest) -> bool:
    return gpu.utilization_ratio is not None and gpu.utilization_ratio >= BUSY_RATIO


def _limit(state: GpuState) -> float | None:
    return None if state.reading is None else state.reading.power_limit_max_watts


def _ratio(part: int | None, whole: int | None) -> float | None:
    return None if part is None or not whole else part / whole


def _memory_ratio(total: int | None, available: int | None) -> float | None:
    return None if available is None or not total else 1.0 - available / total


def _flags(snapshot: Snapshot) -> tuple[str, ...]:
    kinds = [flag.kind for flag in snapshot.health.flags]
    if snapshot.power.is_envelope_exceeded:
        kinds.append("over_envelope")
    if any(status.state == "stalled" for status in snapshot.sources):
        kinds.append("stalled_source")
    return tuple(dict.fromkeys(kinds))

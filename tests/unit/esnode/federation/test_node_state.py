"""The state that a node gossips to its rack, derived from a snapshot."""

from dataclasses import replace

from cluster.status.model import JobCounts, NodeState
from cluster.status.wire import encode_node_state
from esnode.federation.node_state import digest
from esnode.model.readings.snapshot import Snapshot
from tests.support.builders.snapshots import rich_snapshot


def test_node_state_includes_all_snapshot_parts() -> None:
    snapshot = rich_snapshot()

    state = digest(snapshot, agent_version="0.2.0", loop_lag_seconds=0.01)

    assert snapshot.power.node is not None
    assert state.power_draw_watts == snapshot.power.node.power_watts
    assert snapshot.gpu_inventory is not None
    assert state.gpu_count == snapshot.gpu_inventory.found_count
    assert len(encode_node_state(state)) < 900


def test_only_gpus_that_answer_and_have_no_fault_count_as_healthy() -> None:
    snapshot = rich_snapshot()
    needs_reset, *others, lost = snapshot.gpus
    repaired = [
        replace(gpu, reading=replace(gpu.reading, is_remap_pending=False))
        for gpu in others
        if gpu.reading is not None
    ]
    snapshot = replace(snapshot, gpus=(needs_reset, *repaired, lost))

    state = digest(snapshot, agent_version="0.2.0", loop_lag_seconds=None)

    assert state.gpu_healthy_count == len(repaired) == 6


def test_empty_node_state_has_no_values() -> None:
    state = digest(
        Snapshot(taken_at_seconds=1.0, sequence=1), agent_version="0.2.0", loop_lag_seconds=None
    )

    reported = {name: getattr(state, name) for name in state.__slots__}
    known = {
        name: value for name, value in reported.items() if value not in (None, "", (), JobCounts())
    }
    assert known == {
        "agent_version": "0.2.0",
        "is_power_draw_estimated": False,
        "is_power_unset": False,
        "supports_layout_changes": False,
        "degradation_score": 0,
        "omitted_condition_count": 0,
        "supports_nested_domains": False,
    }


def reported_without_a_reading_of_the_first(*, is_up: bool | None) -> NodeState:
    snapshot = rich_snapshot()
    first, *others = snapshot.gpus
    silent = replace(first, is_up=is_up, reading=None)
    fine = [gpu for gpu in others if gpu.reading is not None]
    gpus = (silent, *fine)
    return digest(replace(snapshot, gpus=gpus), agent_version="0.2.0", loop_lag_seconds=None)


def test_a_gpu_that_does_not_answer_makes_the_sum_of_draws_unknown() -> None:
    state = reported_without_a_reading_of_the_first(is_up=False)

    assert state.gpu_draw_watts is None
    assert state.gpu_cap_watts is None
    assert not state.gpus[0].is_up


def test_unpolled_gpus_are_not_reported_unhealthy() -> None:
    state = reported_without_a_reading_of_the_first(is_up=None)

    # The GPU count is unknown too, or the rack's total would show those GPUs as unhealthy.
    assert (state.gpu_count, state.gpu_healthy_count, state.gpu_busy_count) == (None,) * 3
    assert (state.gpu_draw_watts, state.gpus) == (None, ())


def test_discovered_but_unpolled_gpus_are_not_counted() -> None:
    snapshot = replace(rich_snapshot(), gpus=())

    state = digest(snapshot, agent_version="0.2.0", loop_lag_seconds=None)

    assert (state.gpu_count, state.gpu_healthy_count) == (None, None)

"""The position of an unmet condition is its bit in gossip, which every release must read alike."""

from cluster.status.unmet import NodeChecks, UnmetKind, encode_checks

IN_ORDER = """
    key_contested cannot_enforce diskless limits_overridden gpu_unbounded persistence_off
    ledger_unusable no_slot floor_too_low forgets_budget older_agent budget_racks_mismatch
    node_meter rack_meter outside_circuit phases_unstated above_rating unlisted_node reserve_too_low
    banks_unstated lines_unstated circuit_unbounded change_incomplete supplies_failed clock_offset
    wiring_mismatch pdu_mismatch pdu_loss_uncovered wiring_unusual above_static_slot gpu_lost
    cpus_uncapped limits_contested node_silent floor_outdated
"""


def test_each_kind_keeps_its_bit():
    bits = {kind.value: encode_checks(NodeChecks(unmet=frozenset({kind}))) for kind in UnmetKind}

    assert bits == {name: 2 << position for position, name in enumerate(IN_ORDER.split())}

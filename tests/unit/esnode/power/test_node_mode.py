"""What a node finds at its boot decides whether it caps its GPUs and whether jobs may start.

Tests each row of the table for this in `docs/power-safety.md`.
"""

import pytest

from esnode.power.mode import NOT_SET, Budget, Mode, NodeFacts, node_mode

CAPPED = {"budget": Budget.GOVERNED}
BOOTING = CAPPED | {"cap_problem": NOT_SET}
EXPECTED = {"budget": Budget.EXPECTED}
UNABLE = {"budget": Budget.WATCHED, "static_reason": "the cause"}
OBSERVING = UNABLE | {"is_observing": True, "has_capped_slot": True}
OPEN = ""
BOOT_STATES = {
    "driver or helper absent": (UNABLE | {"has_ledger": True}, Mode.UNABLE, "the cause"),
    "driver just loaded": ({"budget": Budget.WATCHED, "has_ledger": True}, Mode.GOVERNED, NOT_SET),
    "GPU lost or refusing": (BOOTING | {"device_fault": "the cause"}, Mode.GOVERNED, "the cause"),
    "GPU recovered": (CAPPED | {"device_fault": "the cause"}, Mode.GOVERNED, OPEN),
    "state read-only, or blank with power_budget_racks": (
        EXPECTED | {"hold_reason": "the cause"}, Mode.HELD_LOWEST, "the cause",
    ),
    "state full": (CAPPED | {"disk_error": "no space"}, Mode.GOVERNED, "no space"),
    "ledger damaged": (EXPECTED | {"ledger_error": "damaged"}, Mode.HELD_LOWEST, "damaged"),
    "state blank": ({"budget": Budget.NONE}, Mode.UNBUDGETED, OPEN),
    "tmpfs with a capped slot": (UNABLE | {"has_capped_slot": True}, Mode.UNABLE, "the cause"),
    "tmpfs with a static slot": (UNABLE, Mode.UNABLE, OPEN),
    "retired or without a slot": (
        CAPPED | {"cap_problem": "has no slot", "lowest_watts": 900}, Mode.GOVERNED, "no slot",
    ),
    "floor too low": (
        BOOTING | {"floor_watts": 1310, "lowest_watts": 3700}, Mode.GOVERNED, "--floor 3700W",
    ),
    "floor of a named slot too low": (
        BOOTING | {"floor_watts": 1310, "lowest_watts": 3700, "slot_arguments": "r01 u02 --floor"},
        Mode.GOVERNED, "`esnode power slot set r01 u02 --floor 3700W`",
    ),
    "no network yet": (EXPECTED, Mode.GOVERNED, "not connected to its cluster: its cap is not set"),
    "no network or a wrong clock": (CAPPED, Mode.GOVERNED, OPEN),
    "cap settling": (BOOTING, Mode.GOVERNED, NOT_SET),
    "shadow mode": (OBSERVING, Mode.OBSERVING, OPEN),
    "shadow mode after enforcing": (OBSERVING | {"has_ledger": True}, Mode.OBSERVING, "no cap"),
}  # fmt: skip


@pytest.mark.parametrize(("facts", "mode", "gate"), BOOT_STATES.values(), ids=BOOT_STATES)
def test_boot_state_gives_its_mode_and_gate(facts, mode, gate):
    decided = node_mode(NodeFacts(**facts))

    assert decided.mode is mode
    assert gate in decided.gate_reason
    assert bool(decided.gate_reason) == bool(gate)
    assert decided.is_governed == (bool(gate) or mode is Mode.GOVERNED)
    assert bool(decided.alarm) == (bool(gate) and mode is not Mode.GOVERNED)


def test_gate_is_closed_before_any_fact_is_known():
    assert node_mode(NodeFacts()).gate_reason

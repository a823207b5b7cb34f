"""A rack gets a grade (A, B or C) that says how certain it is that its budget is enforced.

The grade follows from the node with the weakest evidence that it keeps its cap.
"""

from dataclasses import replace

import pytest

from cluster.power.enforcement_grade import (
    SILENT_SECONDS,
    SlotObservation,
    SlotState,
    grade_enforcement,
    slot_state,
)
from cluster.power.units import BudgetVersion
from tests.support.builders.rack_rows import BUDGET, node

ENFORCING = SlotObservation(
    slot="u01",
    node_id=node(1),
    floor_watts=2000,
    complied=BUDGET,
    row_age_seconds=0.5,
    is_metered=True,
)
SWITCH = SlotObservation(slot="u02", node_id=None, floor_watts=400, is_static=True)
OFF = SlotObservation(slot="u03", node_id=None, floor_watts=2000, is_proven_off=True)
UNKNOWN = SlotObservation(slot="u04", node_id=None, floor_watts=2000)


@pytest.mark.parametrize(
    ("fact", "expected"),
    [
        pytest.param(ENFORCING, "enforcing", id="it was seen to comply"),
        pytest.param(SWITCH, "static", id="counted at its maximum"),
        pytest.param(OFF, "proven_off", id="proven off"),
        pytest.param(
            replace(ENFORCING, is_proven_off=True), "proven_off", id="off, whatever it said"
        ),
        pytest.param(UNKNOWN, "missing", id="nobody is in it"),
        pytest.param(replace(ENFORCING, complied=None), "missing", id="it has not complied yet"),
        pytest.param(replace(ENFORCING, row_age_seconds=None), "missing", id="never heard"),
        pytest.param(replace(ENFORCING, is_unset=True), "missing", id="nothing bounds it, it says"),
        pytest.param(replace(SWITCH, is_unset=True), "static", id="static, and says so"),
        pytest.param(replace(ENFORCING, floor_watts=None), "missing", id="no floor is charged"),
        pytest.param(
            replace(SWITCH, floor_watts=None), "missing", id="static at nobody knows what"
        ),
        pytest.param(replace(OFF, floor_watts=None), "proven_off", id="off draws nothing"),
    ],
)
def test_slot_state_follows_from_its_evidence(fact: SlotObservation, expected: SlotState) -> None:
    assert slot_state(fact) == expected


@pytest.mark.parametrize(
    ("slots", "newest", "is_rack_metered", "grade", "missing"),
    [
        pytest.param([ENFORCING, SWITCH, OFF], BUDGET, False, "A", (), id="each has its meter"),
        pytest.param(
            [replace(ENFORCING, is_metered=False), SWITCH], BUDGET, True, "A", (), id="one meter"
        ),
        pytest.param(
            [replace(ENFORCING, is_metered=False), SWITCH], BUDGET, False, "B", (), id="a model"
        ),
        pytest.param([ENFORCING, UNKNOWN], BUDGET, True, "C", ("u04",), id="one is missing"),
        pytest.param([], BUDGET, True, "C", (), id="no list of slots"),
        pytest.param([ENFORCING], None, True, "C", (), id="no budget"),
    ],
)
def test_rack_grade_follows_its_weakest_slot(
    slots: list[SlotObservation],
    newest: BudgetVersion | None,
    is_rack_metered: bool,
    grade: str,
    missing: tuple[str, ...],
) -> None:
    judged = grade_enforcement(slots, newest, is_rack_metered=is_rack_metered)

    assert (judged.grade, judged.missing) == (grade, missing)


def test_slots_are_named_in_order() -> None:
    judged = grade_enforcement([UNKNOWN, ENFORCING, replace(UNKNOWN, slot="u00")], BUDGET)

    assert judged.states == (("u00", "missing"), ("u01", "enforcing"), ("u04", "missing"))
    assert judged.missing == ("u00", "u04")


def test_slots_behind_on_a_new_budget_are_listed() -> None:
    newest = BudgetVersion(sequence=2, watts=7_000)

    judged = grade_enforcement([ENFORCING, replace(ENFORCING, slot="u09", complied=newest)], newest)

    assert (judged.grade, judged.late) == ("A", ("u01",))


@pytest.mark.parametrize(
    ("age_seconds", "is_rack_metered", "grade", "silent"),
    [
        pytest.param(SILENT_SECONDS, False, "A", (), id="heard"),
        pytest.param(SILENT_SECONDS + 1, False, "B", ("u01",), id="not heard for long"),
        pytest.param(SILENT_SECONDS + 1, True, "B", ("u01",), id="and metered by somebody else"),
    ],
)
def test_silent_slots_are_listed_and_lower_the_grade(
    age_seconds: float, is_rack_metered: bool, grade: str, silent: tuple[str, ...]
) -> None:
    fact = replace(ENFORCING, row_age_seconds=age_seconds)

    judged = grade_enforcement([fact], BUDGET, is_rack_metered=is_rack_metered)

    assert (judged.grade, judged.silent) == (grade, silent)


def test_slot_with_unreadable_cap_is_listed_and_gives_grade_b() -> None:
    judged = grade_enforcement([replace(ENFORCING, is_unread=True), SWITCH], BUDGET)

    assert (judged.grade, judged.missing, judged.unread) == ("B", (), ("u01",))


def test_budget_below_the_floors_gives_grade_c() -> None:
    judged = grade_enforcement([ENFORCING, SWITCH], BUDGET, is_below_floors=True)

    assert (judged.grade, judged.missing, judged.is_below_floors) == ("C", (), True)


def test_node_without_a_slot_is_listed_and_rack_is_unprotected() -> None:
    judged = grade_enforcement([ENFORCING, SWITCH], BUDGET, outside=("gpu-09", "gpu-07"))

    assert (judged.grade, judged.missing) == ("C", ())
    assert judged.outside == ("gpu-07", "gpu-09")


@pytest.mark.parametrize("is_silent", [False, True])
def test_caps_above_the_budget_give_grade_c(is_silent: bool) -> None:
    slots = [replace(ENFORCING, cap_watts=2728.0, is_silent=is_silent), SWITCH]

    over = grade_enforcement(slots, BUDGET, limit_watts=3000)

    assert (over.grade, over.excess_watts) == ("C", 128)
    assert grade_enforcement(slots, BUDGET, limit_watts=3128).grade != "C"

"""Tests the text that `esnode power status`, `power explain` and the budget wizard print.

The agent's responses are given as test data.
"""

from typing import Any

import pytest
from click.testing import CliRunner

from esnode.cli.power.screen import render
from esnode.cli.power.wizard import prompt_rack_spec
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.explanation import explain
from esnode.power.budgets.gate_check import evaluate_gate
from esnode.power.budgets.genesis_file import RackSpec, SlotSpec
from esnode.power.mode import NOT_SET
from esnode.sdk.base.context import PowerContext
from esnode.views.text.tables.table import TableStyle
from tests.support.builders.power_documents import (
    domain_document,
    founded,
    machine,
    power_document,
    slot_document,
    switch_document,
)

WIDE = TableStyle()


def document(**more: Any) -> dict[str, Any]:
    """Return the power status of a rack with gpu-01 to gpu-03 and a budget of 20 kW.

    `more` overrides the rack's fields.
    """
    return power_document(founded(), currencies=[domain_document(founded(), **more)])


def test_static_node_that_reports_does_not_count_for_a_silent_one() -> None:
    slots = [
        slot_document("u01", 1),
        slot_document("u02", 2, state="silent", draw_watts=None),
        slot_document("u03", 3, state="static", is_static=True),
    ]

    screen = render(document(slots=slots, draw_known_count=2), WIDE)

    assert "1/2 nodes reporting" in screen


def test_figures_under_a_peak_say_what_they_are_part_of() -> None:
    reported = document(peak_watts=25000)
    reported["cap"]["reason"] = "the continuous budget of rack:r01"

    screen = render(reported, WIDE)

    assert "with a node cap of 5.99 kW (the continuous budget of rack:r01)" in screen
    assert "of the peak, after 0% margin" in screen


def test_parked_node_does_not_invite_jobs_before_its_gate_has_closed() -> None:
    screen = render(document() | {"state": "parked"}, WIDE)

    assert "jobs may start" not in screen
    assert "gate about to close" in screen


def test_power_status_matches_expected_screen() -> None:
    assert render(document(), WIDE) == (
        "NODE gpu-01  enforcing   draws 3.00 kW of 5.99 kW (shares of rack:r01)   jobs may start\n"
        "\n"
        "RACK r01  grade A: enforced and metered\n"
        " budget    20.0 kW\n"
        " shared    15.5 kW         after 0% margin and 4.50 kW of floors\n"
        " caps      20.0 kW         in force, static loads included\n"
        " draw      ~9.50 kW (48%)  3/3 nodes reporting; includes 500 W of static loads\n"
        " headroom  10.5 kW         budget less draw\n"
        " blocked   0 W             reserved by unreachable nodes\n"
        "\n"
        "SLOT  NODE             DRAW     CAP   SHARE  DEMAND   FLOOR  PRIO(0=TOP)  STATE      AGE\n"
        "u01   gpu-01         3.00kW  6.16kW  5.17kW  4.00kW  1.00kW            1  enforcing   0s\n"
        "u02   gpu-02         3.00kW  6.16kW  5.17kW  4.00kW  1.00kW            1  enforcing   0s\n"
        "u03   gpu-03         3.00kW  6.16kW  5.17kW  4.00kW  1.00kW            1  enforcing   0s\n"
        "u40   (static load)       -    500W       -       -    500W            -  static       -\n"
        "u41   (empty)             -  1.00kW       -       -  1.00kW            -  empty        -\n"
        " u40: counted at its maximum"
    )


def test_shadow_status_does_not_call_existing_static_caps_free():
    status = document()
    status["currencies"][0]["prediction"] = {
        "slowdown_ratio": 0.03,
        "static_slowdown_ratio": 0.0,
        "best_fixed_slowdown_ratio": 0.12,
        "site_limits": {
            "present_slowdown_ratio": 0.38,
            "kept_slowdown_ratio": 0.4,
            "lifted_slowdown_ratio": 0.05,
        },
    }

    shown = " ".join(render(status, WIDE).split())

    assert "slowdown 38% at this moment, under your own GPU limits 40% predicted, if those" in shown
    assert "5% predicted, with power_raise_limits = true" in shown
    assert "12% predicted, with the best fixed limits instead" in shown
    assert "0% with static caps" not in shown


def test_status_without_budget_suggests_budget_set() -> None:
    shown = render(power_document(), WIDE)

    assert shown.startswith("NODE gpu-01  no budget\n")
    assert "rack r01 has no power budget" in shown
    assert "esnode power budget set" in shown


def test_modelled_draw_and_its_headroom_are_not_shown_as_measured() -> None:
    shown = render(document(draw_modelled_count=2), WIDE)

    assert "3/3 nodes reporting, 2 by a model that can be far too low" in shown
    assert "not measured, and possibly much less" in shown


def test_partly_unknown_draw_shows_no_headroom() -> None:
    slots = [slot_document("u01", 1), slot_document("u02", 2, draw_watts=None), switch_document()]

    shown = render(document(slots=slots, draw_watts=3000, draw_known_count=1), WIDE)

    assert (
        " draw      at least ~3.50 kW (18%)  1/2 nodes reporting; includes 500 W of static" in shown
    )
    assert " headroom  at most 16.5 kW" in shown
    assert "u02   gpu-02              -" in shown


def test_unknown_values_are_never_shown_as_zero() -> None:
    unknown = dict.fromkeys(("caps_watts", "draw_watts", "stranded_watts"))

    shown = render(document(**unknown, draw_known_count=0), WIDE)

    for name in ("caps", "draw", "headroom", "blocked"):
        assert f"\n {name:<9} -" in shown


def test_status_shows_faults_and_alarms_as_text() -> None:
    slots = [
        slot_document("u01", 1),
        slot_document("u02", 2, state="silent", age_seconds=420.0, cap_watts=None, is_behind=True,
                      why="its watts stay reserved"),
        slot_document("u03", 3, state="missing", node=None),
    ]  # fmt: skip

    shown = render(
        document(
            slots=slots,
            grade="C",
            grade_reason="unprotected: nothing is known to hold u03",
            missing_slots=["u03"],
            outside_nodes=["gpu-09"],
            closing={"rank": 1, "absent": ["gpu-02"]},
            is_unanimous=False,
            alarms=["operator record 3: a second genesis is ignored"],
        ),
        WIDE,
    )

    assert "grade C: unprotected: nothing is known to hold u03" in shown
    assert " no cap    u03, a slot for gpu-09" in shown
    assert "in progress; waiting for acknowledgement from gpu-02" in shown
    assert "CONTESTED: operators set different budgets" in shown
    assert "silent, behind" in shown
    assert "a3a3a3a3" in shown  # the ID, because the node's name is unknown
    assert "! rack:r01: operator record 3: a second genesis is ignored" in shown


@pytest.mark.parametrize(("grade", "state"), [("A", "settling"), ("C", "not enforcing")])
def test_restarted_node_agrees_with_the_grade_of_its_rack(grade: str, state: str) -> None:
    document = power_document(founded(), gate={"is_open": False, "reason": NOT_SET})
    document["currencies"][0]["grade"] = grade

    assert render(document, WIDE).startswith(f"NODE gpu-01  {state} ")


def test_node_with_closed_gate_is_not_shown_as_enforcing() -> None:
    lost = "gpu:1: does not answer (lost)"
    gate = {"is_open": False, "reason": "what cap is in force cannot be read"}

    shown = render(power_document(founded(), gate=gate, detail=lost), WIDE)

    head = shown.splitlines()[:2]
    assert head[0].startswith("NODE gpu-01  not enforcing ")
    assert head[0].endswith("gate closed: what cap is in force cannot be read")
    assert head[1] == f" {lost}"


@pytest.mark.parametrize("width", [80, 120])
def test_reasons_and_alarms_are_wrapped_not_truncated(width: int) -> None:
    why = "it keeps the cap that it had; its watts stay reserved until somebody retires the node"
    slots = [slot_document(f"u0{number}", number, state="silent", why=why) for number in (1, 2)]
    alarm = f"gpu:1: does not answer; {why}, and nothing bounds the machine while it is so"

    shown = render(document(slots=slots, alarms=[alarm]), TableStyle(width=width))

    assert all(len(line) <= width for line in shown.splitlines())
    words = " ".join(shown.split())
    assert f"u01, u02: {why}" in words
    assert f"! rack:r01: {alarm}" in words


def test_narrow_terminal_drops_least_important_columns_with_a_note() -> None:
    narrow = render(document(), TableStyle(width=60))

    table = narrow[narrow.index("SLOT") :]
    assert all(len(line) <= 60 for line in table.splitlines())
    assert "(no room for" in table
    assert "CAP" in table.splitlines()[0]


def test_colored_states_also_have_text() -> None:
    painted = render(document(), TableStyle(paint=lambda text, word: f"<{word}>{text}</>"))

    assert "<ok>enforcing" in painted
    assert "<healthy>grade A</>" in painted


def test_devices_are_shown_on_request() -> None:
    devices = power_document()["devices"]
    devices[1] |= {"is_given_up": True, "limit_watts": None}

    shown = render(document() | {"devices": devices}, WIDE, has_gpus=True)

    assert "gpu 0   350W   500W    200W     700W  esnode     GPU-0" in shown
    assert "gpu 1   350W      -    200W     700W  contested  GPU-1" in shown

    claimed = [devices[0] | {"limited_by": "policy"}]
    assert "700W  policy  GPU-0" in render(document() | {"devices": claimed}, WIDE, has_gpus=True)


def test_control_characters_from_peers_are_escaped() -> None:
    shown = render(document(grade_reason="\x1b[2Jnice") | {"alarms": ["a\nb\x07"]}, WIDE)

    assert "\x1b" not in shown
    assert "! a?b?" in shown


# -- explain --------------------------------------------------------------------------------------


def test_explain_traces_the_cap_from_shares_to_hardware() -> None:
    assert explain(document(), "gpu-01") == [
        "gpu-01 is allocated 6,166 W in rack:r01: the 1,000 W floor of slot u01 plus 5,166 W of "
        "shared power (33.3% of the pool).",
        "Demand of 4,000 W is met; unused power is available to other nodes. Power priority 1 (0 "
        "is highest).",
        "The hardware enforces 5,990 W; the cap has settled.",
        "Limiting factor: shares of rack:r01 (6,000 W).",
        "The node draws 3,000 W, 50.1% of its cap (source: simulated).",
    ]


@pytest.mark.parametrize(
    ("source", "says"),
    [
        pytest.param("measured", "settled (confirmed by the devices' measured draw).", id="seen"),
        pytest.param(
            "modelled", "the cap has settled (based on the settle time, not", id="not seen"
        ),
        pytest.param(None, "the cap has settled.", id="an agent that does not tell"),
    ],
)
def test_explain_states_whether_draws_comply_with_limits(source: str | None, says: str) -> None:
    reported = document()
    reported["cap"] = reported["cap"] | {"bound_source": source}

    assert says in explain(reported, "gpu-01")[2]


def test_another_node_is_explained_as_far_as_it_is_known() -> None:
    slots = [slot_document("u02", 2, state="silent", why="its watts stay reserved",
                           demand_watts=9000, is_behind=True)]  # fmt: skip

    said = explain(document(slots=slots), "a2a2a2")

    assert said[1].startswith("The node is not reporting. Its hardware keeps the last cap")
    assert "(3,000 W short)" in said[2]
    assert said[3].startswith("The node has not applied budget version")
    assert said[-1].endswith("query the node itself with --agent URL.")


@pytest.mark.parametrize(
    ("more", "says"),
    [
        pytest.param({"is_unanimous": False}, "conflicting budgets. The lowest applies", id="fork"),
        pytest.param({"closing": {"rank": 0, "absent": ["gpu-03"]}},
                     "waiting for acknowledgement from gpu-03",
                     id="closing"),
    ],
)  # fmt: skip
def test_explain_includes_rack_wide_blockers(more: dict[str, Any], says: str) -> None:
    assert any(says in one for one in explain(document(**more), "gpu-01"))


@pytest.mark.parametrize(
    ("cap", "says"),
    [
        pytest.param({"cover_watts": 120}, "120 W is withheld until all nodes confirm", id="cover"),
        pytest.param(
            {"throttle_watts": 90}, "withheld by the rack's emergency throttle", id="emergency"
        ),
        pytest.param({"wanted_watts": 1900}, "cannot be capped below 2,400 W", id="low-floor"),
        pytest.param({"is_refusing": True}, "rejects a lower cap", id="refusing"),
        pytest.param(
            {"is_refusing": True, "floor_watts": 1900}, "floor is too low", id="after-a-limit"
        ),
        pytest.param({"is_settled": False}, "the cap has not settled yet", id="unsettled"),
    ],
)
def test_explain_lists_other_limits_on_the_cap(cap: dict[str, Any], says: str) -> None:
    known = document()
    known["cap"] |= cap

    assert any(says in one for one in explain(known, "gpu-01"))


def test_node_without_a_slot_is_parked_with_advice() -> None:
    slots = [slot_document("u02", 2)]
    parked = document(slots=slots) | {"state": "parked", "gate": {"is_open": False, "reason": "x"}}

    said = explain(parked, "gpu-01")

    assert "parked at its lowest cap" in said[0]
    assert "`esnode power join gpu-01`" in said[0]
    assert said[-1] == "No jobs can start on the node: x."


def test_without_a_budget_there_is_nothing_to_explain() -> None:
    assert explain(power_document(), "gpu-01")[0].startswith("r01 has no power budget")
    with pytest.raises(PowerCommandError, match="gpu-09 has no slot in rack r01"):
        explain(document(), "gpu-09")


# -- gate -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("state", "is_open", "is_settled", "expected"),
    [
        pytest.param("enforcing", True, True, True, id="enforcing"),
        pytest.param("enforcing", True, False, False, id="not-settled"),
        pytest.param("starting", False, False, False, id="starting"),
        pytest.param("starting", True, True, False, id="not-known-yet"),
        pytest.param("quarantined", False, True, False, id="quarantined"),
        pytest.param("ungoverned", True, False, True, id="ungoverned"),
        pytest.param("static", True, False, True, id="static"),
        pytest.param("parked", True, None, False, id="unknown-is-no-yes"),
        pytest.param("parked", True, True, True, id="idle-in-its-slot"),
    ],
)
def test_gate_is_open_only_if_open_and_settled_or_ungoverned(
    state: str, is_open: bool, is_settled: bool | None, expected: bool
) -> None:
    reported = power_document(founded()) | {
        "state": state,
        "gate": {"is_open": is_open, "reason": ""},
    }
    reported["cap"] |= {"is_settled": is_settled}

    assert evaluate_gate(reported)[0] is expected


def test_gate_is_closed_for_a_node_without_a_slot() -> None:
    outside = document(slots=[slot_document("u02", 2)]) | {"state": "parked"}

    is_open, line = evaluate_gate(outside)

    assert not is_open
    assert "`esnode power join gpu-01`" in line


# -- wizard ---------------------------------------------------------------------------------------


def look_around(*numbers: int) -> PowerContext:
    return PowerContext(
        log=None,  # type: ignore[arg-type]  # the questions do not look at the log
        domain_configs={},
        machines=tuple(machine(number) for number in numbers),
        domains=(),
        power=power_document(),
    )


def ask(typed: str) -> RackSpec:
    with CliRunner().isolation(input=typed):
        return prompt_rack_spec(look_around(1, 2), None)


def test_wizard_accepts_defaults_on_enter() -> None:
    options = ask("\n" * 20)

    assert options == RackSpec(
        domain_id="rack:r01",
        budget_watts=13_700,
        margin_ppm=30_000,
        slots=(
            SlotSpec(name="u01", node="gpu-01", floor_watts=2400),
            SlotSpec(name="u02", node="gpu-02", floor_watts=2400),
        ),
    )


def test_wizard_repeats_a_prompt_after_invalid_input() -> None:
    typed = "r01\nlots\n12kW\n70 %\n5 %\na1\n2.4kW\n-\ny\nu40\nmany\n500\nn\ny\nu41\n900\nn\n"

    options = ask(typed)

    assert (options.budget_watts, options.margin_ppm) == (12_000, 50_000)
    assert options.slots == (
        SlotSpec(name="a1", node="gpu-01", floor_watts=2400),
        SlotSpec(name="u40", floor_watts=500, is_static=True),
        SlotSpec(name="u41", floor_watts=900),
    )


def test_wizard_accepts_share_weights() -> None:
    options = ask("\n\n\n\n\n\n\nn\n2\n0\n1\n\n\n")

    assert [slot.weight for slot in options.slots] == [2, 1]


@pytest.mark.parametrize("cap", [{}, {"cap": None}, {"cap": {}}], ids=["absent", "null", "empty"])
def test_status_without_cap_fields_shows_unknown_values(cap: dict[str, Any]) -> None:
    partial = {key: value for key, value in document().items() if key != "cap"} | cap

    assert render(partial, WIDE, has_gpus=True).startswith("NODE gpu-01  enforcing   draws - of -")


def test_status_without_budget_does_not_deny_a_policy_limit() -> None:
    limited = power_document()
    limited["devices"][0]["limited_by"] = "policy"

    shown = render(limited, WIDE, has_gpus=True)

    assert "700W  policy  GPU-0" in shown
    assert "rack r01 has no power budget, so no rack cap applies." in shown


def test_status_of_a_standalone_node_suggests_a_cluster() -> None:
    shown = render(power_document(node="", rack=""), WIDE)

    assert "This node has no power budget.\nCreate or join a cluster" in shown
    assert "rack -" not in shown


def test_peer_with_unmet_demand_is_called_neither_capped_nor_paused() -> None:
    slots = [slot_document("u02", 2, demand_watts=9000)]

    text = " ".join(explain(document(slots=slots), "a2a2a2"))

    assert "either power-capped, or keeps power ready" in text
    assert "Power-capped:" not in text
    assert "not throttled" not in text


@pytest.mark.parametrize(("reading_watts", "is_shown"), [(4100, True), (3050, False)])
def test_node_meter_is_shown_while_the_draw_differs_from_it(reading_watts, is_shown):
    meter = {"problem": None, "reading_watts": reading_watts}

    shown = render(document() | {"node_meter": meter}, WIDE)

    assert ("the node's meter reads 4.10 kW" in shown) == is_shown
    assert ("meter reads" in shown) == is_shown

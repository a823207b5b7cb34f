"""Changing a circuit's budget can take several commands.

They are ordered so that the circuit's breaker is protected after each of them.
"""

from types import SimpleNamespace

import pytest

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.portions import WHOLE, Portion, decode_portions
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.wiring.loads import Load
from esnode.power.wiring.model import Circuit, CircuitKind, Wiring
from esnode.power.wiring.steps import Present, ordered_steps, plan_circuit
from esnode.power.wiring.wanted import WantedDomain

DOMAIN = "phase:r01.l1"
L1 = Circuit(kind=CircuitKind.PHASE, name="l1")
STATED = Wiring(is_spread=True)
HALF, THIRD = Portion.of(1, 2), Portion.of(1, 3)


def load(name, **more):
    return Load(rack="r01", name=name, names=(name,), floor_watts=600, **more)


N1, N2, N3 = (load(f"n{number}", node_id=NodeId(bytes([number]) * 16)) for number in (1, 2, 3))
SWITCH = load("switch", is_static=True)
SPARE = load("spare")


def plan(loads, configs=None, *, is_shadow=False, **changes):
    """Return the commands that bring a circuit's budget to the wanted state.

    `loads` is either a list of the nodes on the circuit, or maps each node to the fraction of its
    draw that the circuit carries.
    """
    is_derived = isinstance(loads, dict)
    wanted = WantedDomain(
        circuit=L1,
        budget=(4000, None),
        margin_ppm=30_000,
        portions=loads if is_derived else dict.fromkeys(loads, WHOLE),
        covers=(L1,) if is_derived else (),
    )
    present = Present(configs=configs or {}, is_in_shadow_mode=lambda config: is_shadow)
    return plan_circuit("r01", replace(wanted, **changes), present)


def existing(loads):
    layout = plan(loads).layout
    holders = [one.node_id for one in loads if one.is_capped_node]
    config = SimpleNamespace(
        domain_id=DOMAIN,
        is_removed=False,
        layout=layout,
        slots=layout.slots,
        portions=layout.portions,
        holders=holders,
    )
    return {DOMAIN: config}


def steps_between(before, after, **options):
    configs = existing(before)
    return ordered_steps("r01", [plan(after, configs, **options)], configs, STATED, STATED)


def outline(steps):
    return "; ".join(
        " ".join([step.kind.name, *(slot.name for slot in step.slots)]) for step in steps
    )


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ([N1, SWITCH, SPARE], [N1, SWITCH, SPARE], ""),
        ([N1, N2], [N1, N3], "RELEASE n2; SLOTS n3; JOIN n3"),
        ([N1, SWITCH], [N1, N2], "RELEASE switch; SLOTS n2; JOIN n2"),
        ([N1], [replace(N1, floor_watts=700)], "SLOTS n1"),
        ([N1], [replace(N1, name="renamed")], ""),
        ([N1, SPARE], [N1, N2], "JOIN spare"),
        ([N1, SPARE], [N1, SPARE, N2], "SLOTS n2; JOIN n2"),
        ([N1, SPARE], [N1, SWITCH], "RELEASE spare; SLOTS switch"),
        ([N1, SPARE], [N1, replace(SPARE, is_static=True)], "RELEASE spare; SLOTS spare"),
        ([N1, N2], [N1, replace(N3, name="n2")], "JOIN n2"),
        ([N1, replace(N2, name="n3")], [N1, N2, N3], "SLOTS n3 (2); JOIN n3 (2)"),
        ([N1], [N2], "REMOVE; RECREATE n2"),
        ([N1], [SWITCH, SPARE], "REMOVE"),
        ([N1, N2], [N1, replace(N2, is_static=True)], "REMOVE; RECREATE n1 n2"),
        ({N1: HALF, SWITCH: WHOLE}, {N1: HALF}, "RELEASE switch"),
        ({N1: HALF}, {N1: THIRD}, "RECORD; SLOTS n1"),
        ({N1: THIRD}, {N1: HALF}, "SLOTS n1; PORTIONS"),
        ({N1: HALF}, {N1: HALF, N2: HALF}, "SLOTS n2; PORTIONS; JOIN n2"),
    ],
)
def test_steps_of_a_change(before, after, expected):
    assert outline(steps_between(before, after)) == expected


def test_portions_fall_before_the_floors_change_and_rise_afterwards():
    lower, floors, final = steps_between({N1: HALF, N2: THIRD}, {N1: THIRD, N2: HALF})

    assert list(decode_portions(lower.statement.body)[1].by_node.values()) == [THIRD, THIRD]
    assert [(slot.floor_watts, slot.node_id) for slot in floors.slots] == [(200, None), (300, None)]
    assert list(decode_portions(final.statement.body)[1].by_node.values()) == [THIRD, HALF]


@pytest.mark.parametrize(
    ("after", "is_replaced"), [([N1], True), ([N1, N2, N3], True), ([N1, N2, SWITCH], False)]
)
def test_other_members_need_a_new_domain_in_shadow_mode(after, is_replaced):
    steps = steps_between([N1, N2], after, is_shadow=True)

    assert steps[0].is_removal == is_replaced
    assert steps[-1].domain_id == (f"{DOMAIN}.2" if is_replaced else DOMAIN)


def test_new_domain_precedes_the_wiring_that_needs_it():
    new = plan([N1, SWITCH], budget=(800, 900), fallback=Fallback(700, ("a", "b")))

    steps = ordered_steps("r01", [new], {}, STATED, Wiring())

    assert outline(steps) == "CREATE n1 switch; RECORD"
    assert "800 W with a peak of 900 W and a fallback of 700 W" in steps[0].line


def test_only_a_capped_node_gives_a_circuit_a_domain():
    assert plan([N1, SWITCH]).has_nodes
    assert plan([load("n1")], existing([N1])).has_nodes
    assert not plan([SPARE, replace(N1, is_static=True)]).has_nodes


@pytest.mark.parametrize(
    ("loads", "wiring", "signed", "options", "expected"),
    [
        ([N1], Wiring(), STATED, {}, "RECORD; DISCARD"),
        ([N1], STATED, STATED, {}, "DISCARD"),
        ([N1], Wiring(), Wiring(), {}, ""),
        ([N1], Wiring(), Wiring(), {"is_resumed": True}, "DISCARD"),
        ({N1: HALF}, Wiring(), Wiring(), {}, "DISCARD"),
    ],
)
def test_unneeded_domain_goes_last_unless_it_was_made_by_hand(
    loads, wiring, signed, options, expected
):
    assert outline(ordered_steps("r01", [], existing(loads), wiring, signed, **options)) == expected


def test_two_loads_of_one_name_are_refused():
    with pytest.raises(PowerCommandError, match="are named n1"):
        plan([N1, replace(SWITCH, name="n1")], existing([N1]))

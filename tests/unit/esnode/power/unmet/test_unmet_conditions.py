"""The power guarantee has preconditions, and the status lists those that a rack does not meet.

Tests each node's checks, and how their results reach the status on other racks.
"""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.status.model import NodeState, RackBudgetSummary, RackState
from cluster.status.unmet import (
    NodeChecks,
    UnmetKind,
    decode_checks,
    decode_summaries,
    encode_checks,
)
from cluster.status.wire import (
    decode_node_state,
    decode_rack_state,
    encode_node_state,
    encode_rack_state,
)
from esnode.power.unmet.kinds import TRAITS
from esnode.power.unmet.node import Finding, NodeEvidence, check_node, first_fault
from esnode.power.unmet.rack import RackFacts, RackNodeFacts, summary_text, unmet_conditions

K = UnmetKind
UNBOUNDED, FORGETS = Finding(K.GPU_UNBOUNDED, "GPU 0: no limits"), Finding(K.FORGETS_BUDGET)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text() | st.binary(),
    lambda inner: st.lists(inner, max_size=5).map(tuple),
)


def conditions(*nodes, **facts):
    return unmet_conditions(RackFacts(rack="r01", nodes=nodes, **facts))


def test_every_kind_has_a_remedy_and_a_row_in_the_manual():
    manual = (Path(__file__).parents[5] / "docs/power-safety.md").read_text()

    assert [kind for kind in K if not TRAITS[kind].remedy or f"`{kind}`" not in manual] == []


@pytest.mark.parametrize(
    ("evidence", "kinds", "fault"),
    [
        ({}, [], ""),
        ({"marker_problem": "read-only"}, [K.FORGETS_BUDGET], ""),
        ({"marker_problem": "read-only", "budget_racks": ["r01"]}, [], ""),
        ({"budget_racks": ["r1"]}, [K.BUDGET_RACKS_MISMATCH], ""),
        ({"static_reason": "not root", "marker_problem": "x"}, [K.CANNOT_ENFORCE], "not root"),
        ({"static_reason": "observe", "is_observing": True}, [], ""),
        ({"static_reason": "tmpfs", "is_diskless": True}, [K.DISKLESS], "tmpfs"),
        ({"unbounded_gpus": ["a", "b"]}, [K.GPU_UNBOUNDED] * 2, "a"),
        ({"unconfirmed_watts": 1910}, [K.RESERVE_TOO_LOW], ""),
    ],
)
def test_node_checks(evidence, kinds, fault):
    findings = list(check_node(NodeEvidence(rack="r01", **evidence)))

    assert ([finding.kind for finding in findings], first_fault(findings)) == (kinds, fault)


def test_nodes_are_grouped_and_faults_come_first():
    fault, notice = conditions(
        RackNodeFacts(name="n2", findings=[FORGETS]),
        RackNodeFacts(name="n1", findings=[FORGETS, UNBOUNDED]),
        RackNodeFacts(name="n3"),
    )

    assert (fault.nodes, fault.blocks_work, fault.details) == (("n1",), True, (UNBOUNDED.detail,))
    assert (notice.nodes, notice.describe()["severity"]) == (("n1", "n2"), "info")
    assert "power_budget_racks=r01" in notice.text


def test_silent_node_keeps_only_its_risks():
    node = RackNodeFacts(name="n1", findings=[UNBOUNDED, FORGETS], is_reporting=False)

    assert [condition.kind for condition in conditions(node)] == [K.FORGETS_BUDGET]


def test_fault_in_shadow_mode_is_a_notice():
    (condition,) = conditions(RackNodeFacts(name="n1", findings=[UNBOUNDED], is_observing=True))

    assert not condition.is_fault
    assert not condition.blocks_work


@pytest.mark.parametrize(
    ("facts", "kinds"),
    [
        ({"is_older_agent": True}, [K.OLDER_AGENT]),
        ({"has_slot": False}, [K.NO_SLOT]),
        ({"slot_floor_watts": 1000, "needed_floor_watts": 1001}, [K.FLOOR_TOO_LOW]),
        ({"slot_floor_watts": 1000, "needed_floor_watts": 1000}, []),
        ({"slot_floor_watts": 1000}, []),
    ],
)
def test_what_the_rack_knows_about_a_node(facts, kinds):
    assert [one.kind for one in conditions(RackNodeFacts(name="n1", **facts))] == kinds


@pytest.mark.parametrize(("state", "count"), [("ok", 0), ("pending", 0), ("unreachable", 1)])
def test_rack_meter_without_a_total_names_its_readers(state, count):
    meter = {"state": state, "reason": "pdu-a is down", "meters": [{"readers": ["n2"]}]}

    found = conditions(meter=meter)

    assert [(one.nodes, one.details) for one in found] == [(("n2",), ("pdu-a is down",))] * count


@given(
    st.none()
    | st.builds(NodeChecks, unmet=st.frozensets(st.sampled_from(K)), requires_budget=st.booleans())
)
def test_checks_survive_gossip(checks):
    state = NodeState(agent_version="0.7.0", power_checks=checks)

    assert decode_node_state(encode_node_state(state)).power_checks == checks


def test_bits_of_released_kinds_stay():
    checks = NodeChecks(unmet=frozenset({K.KEY_CONTESTED, K.RACK_METER}), requires_budget=True)

    assert encode_checks(checks) == 0b100_0000_0000_0011
    assert decode_checks(1 << 50) == NodeChecks()


@given(VALUES)
def test_any_gossiped_value_can_be_shown(value):
    decode_checks(value)
    for summary in decode_summaries((("newer_kind", True, 2, value), value)):
        assert summary_text(summary, "r01").isprintable()


@pytest.mark.parametrize(
    ("width", "start"), [(3, "n00, n01, n02 and 69 more: "), (63, " and 71 more: ")]
)
def test_summary_of_a_large_rack_stays_small(width, start):
    findings = [Finding(kind, "detail") for kind in K]
    names = [f"n{number:0{width - 1}}" for number in range(72)]
    found = conditions(*(RackNodeFacts(name=name, findings=findings) for name in names))
    power = RackBudgetSummary(unmet=tuple(condition.summarize() for condition in found))

    data = encode_rack_state(RackState(rack="r01", power=power))

    assert len(data) < 450
    assert start in summary_text(decode_rack_state(data).power.unmet[0], "r01")


def test_advice_for_an_unbounded_gpu_covers_a_deliberate_removal():
    assert "`esnode node accept-gpus`" in TRAITS[K.GPU_UNBOUNDED].remedy

"""The agent keeps one list of its node's health problems.

Migration, gossip and the cluster's warnings all follow from that list.
"""

from types import SimpleNamespace

import pytest

from cluster.base.members import MemberState
from cluster.base.structs import replace
from cluster.status.conditions import KIND_TRAITS, Condition, ConditionKind, Severity
from cluster.status.wire import decode_node_state, encode_node_state
from esnode.cli.cluster.health import WARNING_CODES, exit_code
from esnode.control import conditions
from esnode.control.conditions import ConditionMonitor
from esnode.federation.status.condition_flags import conditions_of, flags_of
from esnode.federation.status.document import ReportedNodeState
from esnode.power.gate import PowerGate
from tests.support.builders.cluster_known import STATE, codes, describe_cluster, known, member
from tests.support.builders.identities import NOW

CAPPED = Condition.of(ConditionKind.POWER_CAPPED)
FAULT = Condition.of(ConditionKind.GPU_FAULT, "Xid 79", "GPU-1")


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=100.0)
    monkeypatch.setattr(conditions, "unix_seconds", lambda: clock.now)
    return clock


@pytest.fixture
def monitor(clock):
    peers = SimpleNamespace(own=lambda: None, others=list, steady_seconds=float, why_not_now=str)
    return ConditionMonitor(
        peers=peers,
        heat=SimpleNamespace(decisions=()),
        power=SimpleNamespace(governor=None, gate=PowerGate()),
        work=SimpleNamespace(snapshot=None),
        clock=lambda: clock.now,
    )


def test_start_time_lasts_until_the_condition_clears(monitor, clock):
    starts = []
    for reported in ([CAPPED], [replace(CAPPED, message="other"), FAULT], [], [CAPPED]):
        monitor.update(reported)
        starts.append([(found.kind, found.since_unix_seconds) for found in monitor.conditions])
        clock.now += 1
    assert starts == [
        [("power_capped", 100)],
        [("gpu_fault", 101), ("power_capped", 100)],
        [],
        [("power_capped", 103)],
    ]


@pytest.mark.parametrize(
    "kind", ["supply_fault", "power_brake", "driver_mismatch", "hardware_fault"]
)
def test_hardware_condition_has_one_start_and_one_end_event(monitor, kind):
    events, fault = [], Condition.of(kind, "broken")
    monitor.emit_hardware = lambda _, line: events.append((line.code, line))
    for reported in ([fault], [fault, FAULT], [], []):
        monitor.update(reported)
    assert events == [("fault-began", "broken"), ("fault-ended", "No longer reported: broken")]


@pytest.mark.parametrize(("other", "count"), [("hw_slowdown", 1), ("hw_thermal_slowdown", 2)])
def test_lasting_brake_replaces_its_throttle_warning(monitor, other, count):
    throttle = Condition.of("gpu_throttle", f"{other}, hw_power_brake_slowdown", "GPU-1")
    monitor.update([throttle, Condition.of("power_brake")])
    assert len(monitor.conditions) == count


def test_failing_source_keeps_the_conditions_reported_before_it(monitor):
    def report():
        yield FAULT
        raise RuntimeError("injected")

    with pytest.raises(RuntimeError):
        monitor.update(report())
    assert [found.kind for found in monitor.conditions] == ["gpu_fault"]


def test_closed_gate_is_a_warning_and_a_drain_reason_after_ten_seconds(monitor, clock):
    gate = monitor.power.gate
    gate.close("the GPUs ignore their limits", is_governed=True)
    monitor.update([])
    assert (monitor.conditions, monitor.poll().closed_gate) == ((), "")

    clock.now += 10
    monitor.update([])
    (found,) = monitor.conditions
    assert (found.kind, found.severity) == ("power_gate_closed", Severity.WARNING)
    assert monitor.poll().closed_gate == found.message

    gate.open()
    assert monitor.poll().closed_gate == ""


@pytest.mark.parametrize(
    ("has_gap", "seconds", "since"), [(True, 3, 100), (True, 61, None), (False, 3, None)]
)
def test_only_a_short_gap_in_the_readings_keeps_a_shortage(
    monitor, clock, monkeypatch, has_gap, seconds, since
):
    monitor.power.governor = SimpleNamespace(has_reading_gap=has_gap)
    monkeypatch.setattr(ConditionMonitor, "_budget_conditions", lambda _: ())
    monkeypatch.setattr("esnode.control.conditions.unmet_demand", lambda _: (2000, 1500))
    monitor.poll()
    clock.now += seconds
    monkeypatch.setattr("esnode.control.conditions.unmet_demand", lambda _: None)

    conditions = monitor.poll()

    assert conditions.short_since_seconds == since
    assert bool(conditions.shortage_evidence) == (since is not None)


def test_flags_keep_their_released_form_with_drains_first():
    found = [FAULT, replace(FAULT, subject="GPU-2"), Condition.of("observe", "", "thermal")]
    found += [Condition.of(kind) for kind in ("power_shortage", "draining")]
    assert flags_of(found) == ("draining", "gpu_fault", "observe:thermal")


def cluster_with(*found, status=MemberState.ALIVE, is_older=False):
    state = replace(STATE, flags=flags_of(found), conditions=() if is_older else found)
    report = ReportedNodeState(state=decode_node_state(encode_node_state(state)), age_seconds=1.0)
    return describe_cluster(known(member(2, status), reported={2: report}))


def test_cluster_warning_has_the_message_and_age_of_a_peers_condition():
    faults = [replace(FAULT, subject=gpu, since_unix_seconds=NOW - 90) for gpu in "ab"]
    document = cluster_with(CAPPED, *faults)

    assert document["warnings"] == [
        {
            "code": "gpu-fault",
            "severity": "critical",
            "subject": "n2",
            "text": "Xid 79 (and 1 more)",
            "since_seconds": 90.0,
        }
    ]
    assert [found["subject"] for found in document["nodes"][1]["conditions"]] == ["a", "b", ""]
    assert document["nodes"][0]["conditions"] == []
    assert codes(cluster_with(FAULT, status=MemberState.LEFT)) == []


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize("kind", ConditionKind)
def test_each_condition_kind_degrades_the_cluster_per_its_traits(kind, is_older):
    traits = KIND_TRAITS[kind]
    document = cluster_with(Condition.of(kind, subject="thermal"), is_older=is_older)

    assert len(codes(document)) == traits.is_cluster_warning
    assert set(codes(document)) <= set(WARNING_CODES)
    is_degraded = traits.is_cluster_warning and traits.severity is not Severity.INFO
    assert exit_code(document, None) == is_degraded


def test_flag_stands_in_for_an_omitted_condition_without_a_start_time():
    state = replace(STATE, flags=("gpu_fault", "swap", "unheard_of"), conditions=(FAULT,))
    assert [(found.kind, found.text) for found in conditions_of(state)] == [
        ("gpu_fault", "Xid 79"),
        ("swap", "The node is swapping"),
        ("unheard_of", "unheard_of"),
    ]


def test_warning_of_a_newer_agent_is_shown():
    newer = Condition(kind="fan_failed", severity=Severity.WARNING, message="Fan 2 has stopped")
    report = ReportedNodeState(state=replace(STATE, conditions=(newer,)), age_seconds=1.0)
    assert codes(describe_cluster(known(member(2), reported={2: report}))) == ["fan-failed"]


def test_power_conditions_emit_their_start_and_end_once(monitor, clock):
    lines = []
    monitor.emit = lines.append
    monitor.peers.own = lambda: SimpleNamespace(rack="r01")
    gate = monitor.power.gate
    gate.close("the GPUs ignore their limits", is_governed=True)
    for watts in (5000, 5100):
        monitor.update([Condition.of(ConditionKind.RACK_OVER_BUDGET, f"{watts} W"), CAPPED])
        clock.now += 10
    gate.open(is_governed=True)
    monitor.update([])
    monitor.update([])
    assert lines == [
        "rack:r01: 5000 W",
        "The power gate is closed: the GPUs ignore their limits",
        "rack:r01: overload ended: reported draw is within the budget or peak",
        "The power gate is open again",
    ]
    assert [(line.code, line.rack_change) for line in lines] == [
        ("overload-began", "rack:r01"),
        ("gate-closed", None),
        ("overload-ended", "rack:r01"),
        ("gate-opened", None),
    ]


def test_failing_source_emits_no_recovery(monitor):
    def report():
        yield FAULT
        raise RuntimeError("injected")

    lines = []
    monitor.emit = lines.append
    ignored = Condition.of(ConditionKind.POWER_CAP_IGNORED)
    monitor.update([ignored])
    with pytest.raises(RuntimeError):
        monitor.update(report())
    monitor.update([ignored])
    assert lines == [ignored.message]


@pytest.mark.parametrize(
    ("is_cooling", "level"), [(False, "critical"), (True, "cooling down, was critical")]
)
def test_held_thermal_level_is_not_reported_as_current(monitor, is_cooling, level):
    decision = SimpleNamespace(
        gpu="0", state_name="critical", must_drain=True, is_cooling=is_cooling, details=("54 C",)
    )
    monitor.heat.decisions = (decision,)
    assert [found.message for found in monitor._triggers()] == [f"GPU 0 is {level}: 54 C"]

"""The status distinguishes faults, such as overheating, from intended power capping."""

from dataclasses import replace

import pytest

from cluster.base.members import MemberState
from cluster.status.model import RackBudgetSummary
from esnode.cli.cluster.health import exit_code
from esnode.cli.cluster.screen import summary
from esnode.control.cooling.monitor import ThermalMonitor
from esnode.control.guardrails.rules import Guardrails
from esnode.control.guardrails.types import FEATURES, Evidence, Mode, Proposal
from esnode.control.status_conditions import controller_conditions, gpu_conditions
from esnode.federation.status.document import ReportedNodeState
from esnode.model.readings.snapshot import RatesState
from esnode.telemetry.degradation import Thresholds, diagnose
from esnode.views.text.tables.table import TableStyle
from tests.support.builders.cluster_known import R02, STATE, codes, describe_cluster, known, member
from tests.support.builders.gpu_machines import gpu, machine


@pytest.mark.parametrize(
    ("margin", "reasons", "flags", "score"),
    [
        (30.0, ("sw_power_cap",), ["power_capped"], 0),
        (30.0, ("hw_power_brake_slowdown",), [], 1),
        (6.0, (), [], 0),
        (3.0, (), ["overheating"], 0),
        (-2.0, ("hw_thermal_slowdown",), ["thermal_slowdown"], 1),
        (None, ("sw_thermal_slowdown", "sw_power_cap"), ["thermal_slowdown", "power_capped"], 1),
    ],
)
def test_heat_is_reported_apart_from_power_capping(margin, reasons, flags, score):
    watch = ThermalMonitor(lambda feature: "off", lambda line: None)
    snapshot = machine(gpu(0, temperature_margin_celsius=margin, throttle_reasons=reasons))
    for second in range(5):
        watch.tick(snapshot, second)

    assert [found.flag for found in gpu_conditions(snapshot, watch.decisions, {})] == flags
    assert diagnose(RatesState(), snapshot.gpus, Thresholds()).score == score

    cooled = machine(gpu(0, temperature_margin_celsius=30.0))
    watch.tick(cooled, 6)
    assert list(gpu_conditions(cooled, watch.decisions, {})) == []


def propose(rules, feature):
    fact = Evidence(what="x", value=1.0, age_seconds=0.0, interval_seconds=1.0, source="test")
    for now in range(20):
        rules.evaluate(
            Proposal(feature=feature, rule="r", target="t", action="a", evidence=(fact,)), now
        )


@pytest.mark.parametrize("feature", [feature.name for feature in FEATURES])
@pytest.mark.parametrize("mode", Mode)
def test_an_observing_controller_names_its_setting_while_it_would_act(feature, mode):
    rules = Guardrails(FEATURES, {feature: mode}, now=0.0, settling_seconds=0.0)
    propose(rules, feature)

    setting = "enforcement_mode" if feature == "policy" else f"control_{feature}"
    named = [f'{setting} = "enforce"' in c.text for c in controller_conditions(rules, 20)]
    assert named == ([True] if mode is Mode.OBSERVE else [])
    assert list(controller_conditions(rules, 100.0)) == []


def test_a_rate_limited_controller_is_resumed_not_reconfigured():
    rules = Guardrails(FEATURES, {"thermal": Mode.ENFORCE}, now=0.0, settling_seconds=0.0)
    rules.state.tripped["thermal"] = "too many actions"
    propose(rules, "thermal")

    (condition,) = controller_conditions(rules, 20.0)
    assert "esnode control resume thermal" in condition.text


@pytest.mark.parametrize(
    ("flags", "celsius", "code"),
    [
        (("overheating",), 84.0, 1),
        (("thermal_slowdown",), None, 1),
        (("power_capped", "observe:migration"), 70.0, 0),
        pytest.param(("gpu_throttle",), 89.0, 1, id="older agent, hot"),
        pytest.param(("gpu_throttle",), 70.0, 0, id="older agent, capped"),
    ],
)
def test_overheating_in_another_rack_degrades_the_cluster(flags, celsius, code):
    state = replace(STATE, flags=flags, temperature_max_celsius=celsius)
    reported = {2: ReportedNodeState(state=state, age_seconds=1.0)}
    document = describe_cluster(known(member(2, rack=R02), reported=reported))

    assert exit_code(document, None) == exit_code(document, ["gpu-overheating"]) == code
    assert document["racks"][1]["state"] == ("degraded" if code else "ok")
    assert codes(describe_cluster(known(member(2, MemberState.LEFT), reported=reported))) == []


def capped(cluster, cap_watts):
    state, power = replace(STATE, power_cap_watts=cap_watts), RackBudgetSummary(budget_watts=1500.0)
    return describe_cluster(replace(cluster, own_state=state, power=power))


@pytest.mark.parametrize("others", [(), (member(2),)], ids=["all reporting", "partial sum"])
@pytest.mark.parametrize(("cap_watts", "code"), [(1500.0, 0), (1501.0, 1)])
def test_caps_above_the_budget_degrade_an_idle_rack(others, cap_watts, code):
    document = capped(known(*others), cap_watts)

    assert exit_code(document, None) == exit_code(document, ["overcap"]) == code


def test_header_compares_the_budget_with_the_draw_of_budgeted_racks_only():
    cluster = known(
        member(2, rack=R02), reported={2: ReportedNodeState(state=STATE, age_seconds=1.0)}
    )

    text = summary(capped(cluster, 1000.0), TableStyle())

    assert "1.60 kW  racks with a budget (1/2): 800 W of 1.50 kW (53%)" in text

"""Tests how an agent builds the alerts that `esnode cluster alerts` prints."""

import re
from dataclasses import replace

import pytest

from cluster.base.members import MemberState
from cluster.status.conditions import KIND_TRAITS, Condition, Severity
from cluster.status.model import RackBudgetSummary
from esnode.cli.cluster.alerts import render
from esnode.federation.status.document import ReportedNodeState
from esnode.sdk.alerts import NEXT_STEPS, importance, list_alerts, make_alert, standalone_alerts
from esnode.views.text.cluster_text import plain
from tests.support.builders.cluster_known import STATE, describe_cluster, known, member
from tests.support.builders.identities import NOW
from tests.support.harness.agent.agents import REPOSITORY

SERIOUS = [kind for kind, traits in KIND_TRAITS.items() if traits.severity is not Severity.INFO]


def alerts_of(*conditions, status=MemberState.ALIVE, budget_watts=None):
    """Return the alerts of a cluster in which n2 and n3 have had these conditions for a minute."""
    dated = tuple(replace(one, since_unix_seconds=NOW - 60) for one in conditions)
    state = ReportedNodeState(state=replace(STATE, conditions=dated), age_seconds=0.5)
    snapshot = known(member(2, status), member(3), reported={2: state, 3: state})
    return list_alerts(
        describe_cluster(replace(snapshot, power=RackBudgetSummary(budget_watts=budget_watts)))
    )


def test_healthy_cluster_has_no_alerts():
    assert alerts_of() == []


def test_overloaded_rack_comes_first_then_its_offenders_each_with_an_age():
    kinds = ("power_capped", "gpu_fault", "swap", "power_cap_ignored", "rack_over_budget")

    alerts = alerts_of(*map(Condition.of, kinds), budget_watts=2000)

    assert [(alert["code"], alert["node"]) for alert in alerts] == [
        ("rack-over-budget", None),
        *(
            (code, node)
            for code in ("power-cap-ignored", "gpu-fault", "swap", "power-capped")
            for node in ("n2", "n3")
        ),
    ]
    assert alerts[0]["message"] == "draws 2,400 W of a budget of 2,000 W (120%)"
    assert {alert["age_seconds"] for alert in alerts} == {60}
    assert "drain n2" in alerts[1]["next_step"]


def test_unmet_limit_is_listed_once_per_rack():
    (alert,) = alerts_of(Condition.of("power_limit_unmet", subject="a1b2c3d4"))

    assert (alert["code"], alert["node"], alert["rack"]) == ("power-limit-unmet", None, "r01")


def test_failed_node_is_listed_without_its_last_conditions():
    alerts = alerts_of(Condition.of("swap"), status=MemberState.FAILED)

    assert {(alert["code"], alert["node"]) for alert in alerts} == {
        ("node-failed", "n2"),
        ("swap", "n3"),
    }


def test_volume_that_two_nodes_share_makes_one_alert_and_one_warning():
    volume = Condition.of("resource_low", "/home has 1 GiB of 9 TiB free", "volume:nas:/home")
    local = Condition.of("resource_low", "/scratch has 1 GiB of 2 TiB free", "/scratch")
    state = ReportedNodeState(state=replace(STATE, conditions=(volume,)), age_seconds=0.5)

    alerts = alerts_of(volume, local)
    status = describe_cluster(known(member(2), member(3), reported={2: state, 3: state}))

    assert [(alert["node"], alert["subject"]) for alert in alerts] == [
        (None, "volume:nas:/home"),
        ("n2", "/scratch"),
        ("n3", "/scratch"),
    ]
    assert "None" not in render(alerts, [], plain)
    assert [(one["code"], one["subject"]) for one in status["warnings"]] == [
        ("resource-low", "cluster")
    ]


HOT_GPU = (
    Condition.of("thermal_slowdown", "GPU 0 is overheating: 92 C", "GPU-a"),
    Condition.of("gpu_throttle", "GPU 0: clocks throttled by hw_thermal_slowdown", "GPU-a"),
    Condition.of("gpu_excluded", "GPU 0 gets no new jobs: it is hot", "GPU-a"),
    Condition.of("gpu_too_hot", "GPU 0 is critical: 92 C", "GPU-a"),
    Condition.of("observe", "The thermal controller would act.", "thermal"),
    Condition.of("power_capped"),
)


def test_hot_gpu_is_one_line_but_keeps_its_kinds_in_the_document():
    alerts = alerts_of(*HOT_GPU)

    text = render(alerts, [], plain)

    assert len({alert["code"] for alert in alerts}) == len(HOT_GPU)
    assert "\n1 warning" in text
    assert "info" not in text
    assert "GPU 0 is overheating: 92 C; it gets no new jobs" in text
    assert "The thermal controller would act." in text
    assert "as intended" not in text
    assert alerts == alerts_of(*HOT_GPU)


def test_hot_gpu_hides_no_alert_of_another_gpu_or_controller():
    others = (
        Condition.of("gpu_throttle", "GPU 1: clocks throttled by hw_slowdown", "GPU-b"),
        Condition.of("observe", "The policy controller would act.", "policy"),
    )

    text = render(alerts_of(*HOT_GPU, *others), [], plain)

    assert all(condition.message in text for condition in others)


def test_condition_of_a_newer_agent_is_listed_once():
    alerts = alerts_of(Condition(kind="pump_failed", severity=Severity.CRITICAL, message="dry"))

    assert [(alert["code"], alert["message"]) for alert in alerts] == [("pump-failed", "dry")] * 2


def test_fault_that_only_a_peer_can_see_is_listed():
    alert, _ = alerts_of(Condition.of("cluster_fault", "disk full", "not-kept"))

    assert (alert["code"], alert["message"]) == ("cluster-fault", "disk full")


@pytest.mark.parametrize("kind", SERIOUS)
def test_serious_condition_has_a_next_step(kind):
    alerts = alerts_of(Condition.of(kind), budget_watts=9000)

    assert alerts
    assert all(alert["next_step"] for alert in alerts)


def test_serious_condition_has_an_alert_rule_or_a_reason_for_none():
    rules = (REPOSITORY / "docs/dashboards/alerts.yaml").read_text()
    by_kind = {kind for match in re.findall(r'kind=~?"(.+?)"', rules) for kind in match.split("|")}
    by_other_metric = {
        "rack_over_budget", "power_budget_exceeded", "power_limit_unmet", "overheating",
        "thermal_slowdown", "gpu_throttle",
        "http_unavailable",  # Prometheus cannot scrape the node, so `up` is 0
    }  # fmt: skip
    caused_by_load = {"disk_busy", "disk_latency", "network_drops", "tcp_retransmissions", "swap"}

    assert {*SERIOUS} - by_kind - by_other_metric == caused_by_load


def test_nodes_with_the_same_alert_share_a_line_and_a_next_step():
    alerts = alerts_of(Condition.of("power_brake"), Condition.of("emergency_throttle"))

    assert render(alerts, [], plain).splitlines() == [
        "SEVERITY  WHERE      AGE  ALERT",
        "warning   n2,n3      60s  The power brake slows a GPU",
        "                          Next: Check the power supplies and feeds of n2. Repeat for n3.",
        "info      rack r01   60s  An emergency throttle lowers the caps after an overload",
        f"{'':26}Next: It ends a few minutes after the extra load. If it stays, look for "
        "equipment without a slot.",
        "",
        "To ignore a false or accepted fault, use the line that `esnode status` prints on n[2-3].",
        "",
        "1 warning, 1 info",
    ]


@pytest.mark.parametrize("code", ["rack-over-budget", "power-budget-exceeded", "power-limit-unmet"])
def test_overload_ranks_above_a_dead_node_and_a_dark_rack(code):
    codes = ("gpu-fault", "node-failed", "rack-dark", code)
    alerts = [make_alert("critical", one, None, "r01", "", "", 0.0) for one in codes]
    assert min(alerts, key=importance)["code"] == code


def test_every_command_in_a_next_step_exists():
    manual = (REPOSITORY / "docs/cli.md").read_text()
    headings = set(re.findall(r"^#+ `?(esnode[a-z -]*?)`?$", manual, re.MULTILINE))
    commands = set(re.findall(r"`(esnode(?: [a-z][a-z-]*)+)", " ".join(NEXT_STEPS.values())))

    assert len(commands) > 10
    assert commands - headings == set()


def test_standalone_node_is_never_told_to_drain():
    alerts = standalone_alerts("vm", [Condition.of(kind).describe() for kind in KIND_TRAITS], NOW)

    assert not [alert for alert in alerts if "cluster drain" in (alert["next_step"] or "")]


def test_exclusion_is_listed_only_for_a_gpu_without_a_fault():
    excluded = [Condition.of("gpu_excluded", subject=gpu) for gpu in ("faulty", "hot")]

    alerts = alerts_of(Condition.of("gpu_fault", subject="faulty"), *excluded)

    assert {alert["subject"] for alert in alerts if alert["code"] == "gpu-excluded"} == {"hot"}

"""Tests power budgets that span several racks, such as that of a row.

Some tests simulate only the trading of watts between nodes. Others run real agents and commands.
"""

import json
from pathlib import Path

import pytest

from cluster.power.units import PowerDomainId
from esnode.drivers.simulated.demand_traces import read_demand_trace, write_demand_trace
from simulations import replay
from simulations.power.machine import MAXIMUM_WATTS
from simulations.power.nested_site import NestedSite
from simulations.power.runner import RunRequest, play
from simulations.power.trace_rack import node_watts
from tests.support.builders.demand_traces import GPUS, trace_of
from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.slow_cases import slow_cases

SITE = PowerDomainId("site:main")


@pytest.mark.slow
@pytest.mark.parametrize(
    "scenario",
    [
        "grow",
        "trade_under_limit",
        "name_the_bound",
        *slow_cases(["operate", "extend", "borrow_up_to_the_rack", "pool_across_racks"]),
    ],
)
def test_row_commands_keep_the_limits_within_the_row(scenario: str) -> None:
    done = run_life("tests.simulation.row_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr


@pytest.mark.parametrize("nodes", [4, *slow_cases((8, 12, 16, 24))])
def test_caps_stay_within_every_level_under_chaos(nodes: int) -> None:
    outcome = play(RunRequest(scenario="chaos-site", nodes=nodes, seed=1, loss_ratio=0.2))

    assert outcome.violations == ()
    assert (outcome.figures["one_epoch_total"], outcome.figures["quarantined_total"]) == (1, 0)


@pytest.mark.slow
def test_node_that_reboots_between_joining_its_rack_and_its_row_stays_parked() -> None:
    outcome = play(RunRequest(scenario="chaos-site", nodes=8, seed=47, loss_ratio=0.2))

    assert outcome.violations == ()


def test_node_that_runs_outside_its_row_is_detected() -> None:
    outcome = play(
        RunRequest(
            scenario="chaos-site", nodes=4, seed=1, loss_ratio=0.2, mistake="run-outside-the-row"
        )
    )

    assert {one.promise for one in outcome.violations} in ({"node"}, {"node", "caps"})


def two_racks(*demand_ratios: float, loss_ratio: float = 0.0) -> NestedSite:
    site = NestedSite(len(demand_ratios), 1, is_one_row=True, loss_ratio=loss_ratio)
    for node, ratio in zip(site.nodes.values(), demand_ratios, strict=True):
        node.weight, node.machine.demand_watts = 4, int(ratio * MAXIMUM_WATTS)
        node.push_wants()
    return site


def limits(site: NestedSite) -> list[int]:
    return [node.machine.limit_watts for node in site.nodes.values()]


def test_rack_at_its_own_budget_leaves_the_rest_to_other_racks() -> None:
    site = two_racks(1, 1, 1, 1)
    site.scale_budget(PowerDomainId("rack:r00"), 0.5)
    site.run_for(20)

    assert sum(limits(site)[:2]) <= site.operator.rack_config.version.watts
    assert sum(limits(site)) > 0.96 * site.dynamic_watts


def test_only_a_lasting_excess_throttles_a_domain_across_racks() -> None:
    site = two_racks(1, 1, 1, 1)
    site.run_for(20)
    budget, nodes = site.operator.domain_config(SITE).budget_watts, list(site.nodes.values())

    def is_throttled_after(*ratios: float) -> list[bool]:
        for ratio in ratios:
            min(nodes, key=lambda node: node.node_id).read_meter(ratio * budget, 0.5, SITE)
            site.run_for(1.1)
        return [node.power is not None and node.power.is_throttled for node in nodes]

    assert not any(is_throttled_after(0.9, 1.1, 0.9))
    assert all(is_throttled_after(1.1, 1.1, 1.1))


def test_priority_applies_across_racks() -> None:
    site = two_racks(1, 0.2, 1, 1)
    first = next(iter(site.nodes.values()))
    first.weight = 8
    first.push_wants()
    site.run_for(20)

    assert limits(site)[0] > 1.8 * limits(site)[2]


def test_gang_across_racks_gets_one_fraction_of_its_demand() -> None:
    site = two_racks(1, 1, 0.6, 1)
    ranks = list(site.nodes.values())[::2]
    for node in ranks:
        node.gang = "job"
        node.push_wants()
    site.run_for(20)

    first, second = (node.machine.limit_watts / node.machine.demand_watts for node in ranks)
    assert first == pytest.approx(second, abs=0.04)


def test_steady_nodes_of_other_racks_stay_fresh_despite_loss_and_a_dead_sender() -> None:
    site = two_racks(*[0.5] * 8, loss_ratio=0.2)
    dead, *living = site.nodes.values()
    site.run_for(5)
    site.kill(dead)
    site.run_for(25)

    for node in living:
        assert node.power is not None
        for other in site.nodes.values():
            if other is not node:
                age = node.power.row_age_seconds(SITE, other.node_id, node.now)
                assert age is not None
                assert (age > 8) == (other is dead)


def write_site(folder: Path, text: str) -> list[str]:
    trace = trace_of(20, 690, 690, 70, 70)
    write_demand_trace(folder / "demand.csv", trace, trace.rows)
    (folder / "site.toml").write_text(text)
    return ["site", str(folder / "demand.csv"), "--site", str(folder / "site.toml"), "--json"]


NODE_WATTS = round(node_watts(GPUS, 500))
RACKS = f"""
[racks.a]
budget = {3 * NODE_WATTS}
nodes = ["n0", "n1"]
[racks.b]
budget = "{3 * NODE_WATTS} W"
nodes = ["n2", "n3"]
"""
ROW = f'[domains.row]\nbudget = {4 * NODE_WATTS}\ncontains = ["a", "b"]\n'


def test_site_replay_gains_over_fixed_racks(tmp_path: Path, capsys) -> None:
    arguments = write_site(tmp_path, RACKS + ROW)

    assert replay.main([*arguments, "--limits", str(tmp_path / "limits.csv")]) == 0
    assert replay.main([*arguments, "--fixed-racks"]) == 0

    shared, fixed = map(json.loads, capsys.readouterr().out.splitlines())
    assert shared["work_percent"] > fixed["work_percent"] + 5
    assert 0.9 < shared["highest_limits_ratio"] <= 1
    assert len(read_demand_trace(tmp_path / "limits.csv").rows) == 200


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (ROW, "has no racks"),
        ("racks = 3", "racks must be named tables"),
        (RACKS.replace('"n3"', '"n0"'), "node n0 must be in the trace, and in exactly one rack"),
        (RACKS + ROW.replace('"b"', '"row"'), "row: is inside itself"),
        (RACKS + ROW.replace('"b"', '"c"'), "row: contains c, which has no table"),
        (RACKS + ROW + "peak = 5", "row: peak must be above budget"),
        (RACKS + ROW.replace("budget", "watts"), "row: unknown key 'watts'"),
        (RACKS + ROW.replace(str(4 * NODE_WATTS), "100"), "row needs a budget of at least"),
    ],
)
def test_bad_site_file_is_refused(tmp_path: Path, capsys, text: str, message: str) -> None:
    assert replay.main(write_site(tmp_path, text)) == 2
    assert message in capsys.readouterr().err

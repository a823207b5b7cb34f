"""The scores that choose a job's node, and their explanation."""

from dataclasses import replace
from typing import Any

import pytest

from esnode.jobs.cluster.queue.node_selection import better_nodes, rank
from esnode.jobs.placement.rules.filters import fit
from esnode.jobs.placement.rules.machine import NodeCapacity, PowerCapacity
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.placement.rules.scoring import TERMS, best, candidate, explain, scores
from tests.support.builders.placing_places import GIB, gpus, machine, need, running, with_jobs


def chosen(wanted: ResourceRequest, *machines: NodeCapacity) -> str:
    candidates = [candidate(wanted, one, fit(wanted, one)) for one in machines]
    return candidates[best(wanted, candidates)].machine.node


def power(obtainable: float) -> PowerCapacity:
    return PowerCapacity(
        draw_watts=2000.0, obtainable_watts=obtainable, supply_efficiency_ratio=1.0
    )


@pytest.mark.parametrize(
    ("wanted", "better", "worse"),
    [
        pytest.param(
            {"load": "decode"},
            {"places": gpus(model="NVIDIA H200")},
            {},
            id="decode: more memory bandwidth for the same watts",
        ),
        pytest.param(
            {"load": "compute"},
            {"places": gpus(model="NVIDIA B200", highest_watts=1000.0)},
            {"places": gpus(model="NVIDIA A100-SXM4-80GB", highest_watts=400.0)},
            id="compute: more work for each watt, although it draws more",
        ),
        pytest.param({}, {"power": power(9000.0)}, {"power": power(3000.0)}, id="free watts"),
        pytest.param(
            {},
            {"places": gpus(margin_celsius=40.0)},
            {"places": gpus(margin_celsius=10.0)},
            id="cooler",
        ),
        pytest.param({}, {}, {"places": gpus(margin_celsius=None)}, id="a margin that is known"),
        pytest.param(
            {"data": ("/data/a",)},
            {"resident": {"/data/a": 50 * GIB}},
            {"resident": {"/data/b": 90 * GIB}},
            id="its data are there",
        ),
        pytest.param({}, {"flap_score": 0.0}, {"flap_score": 3.0}, id="does not flap"),
        pytest.param(
            {"state_bytes": 100 * GIB, "state_node": "n2"}, {}, {}, id="its state is there"
        ),
    ],
)
def test_each_score_term_prefers_the_better_node(
    wanted: dict[str, Any], better: dict[str, Any], worse: dict[str, Any]
) -> None:
    assert chosen(need(**wanted), machine("n1", **worse), machine("n2", **better)) == "n2"


def test_node_with_partly_used_island_is_preferred_to_empty_node() -> None:
    part_used = with_jobs(machine("n2"), running("a", 0, 1, 2))

    assert chosen(need(), machine("n1"), part_used) == "n2"


def test_tied_nodes_resolve_to_the_lowest_id() -> None:
    machines = [machine(name) for name in ("n3", "n1", "n2")]

    assert chosen(need(), *machines) == "n1"
    assert chosen(need(), *reversed(machines)) == "n1"


def test_latency_setting_chooses_the_faster_or_the_more_efficient_node() -> None:
    fast = machine("n1", gpus(model="NVIDIA B200", highest_watts=1400.0))
    thrifty = machine("n2", gpus(model="NVIDIA H100", highest_watts=500.0))

    assert chosen(need(load="compute", latency="high"), fast, thrifty) == "n1"
    assert chosen(need(load="compute", latency="low"), fast, thrifty) == "n2"


def test_normalization_does_not_amplify_small_differences() -> None:
    warm, cool = machine("n1", gpus(margin_celsius=30.0)), machine("n2", gpus(margin_celsius=30.5))
    wanted = need()

    rows = explain(wanted, [candidate(wanted, one, fit(wanted, one)) for one in (warm, cool)])

    margins = {one.node: one.normalised_ratio for one in rows if one.term == "thermal margin"}
    assert margins["n2"] == 1.0
    assert margins["n1"] == pytest.approx(1.0 - 0.5 / 20.0)


def test_every_term_of_every_candidate_can_be_printed() -> None:
    wanted = need(data=("/data/a",))
    places = [
        machine("n1", resident={"/data/a": 3 * GIB}),
        machine("n2", gpus(margin_celsius=None), power=PowerCapacity()),
    ]

    rows = explain(wanted, [candidate(wanted, one, fit(wanted, one)) for one in places])

    assert [(one.node, one.term) for one in rows] == [
        (node, term) for node in ("n1", "n2") for term in TERMS
    ]
    cells = {(one.node, one.term): one.cells()[2:] for one in rows}
    assert cells["n1", "data here"] == ("3 GiB", "1.00", "0.40", "0.40")
    assert cells["n2", "data here"] == ("-", "0.00", "0.40", "0.00")
    assert cells["n2", "thermal margin"] == ("-", "0.00", "0.20", "0.00")
    assert all(0.0 <= one.normalised_ratio <= 1.0 for one in rows)


def test_predicted_speed_depends_on_available_watts() -> None:
    wanted = need(load="compute")
    plenty, short = machine("n1"), machine("n2", power=power(2230.0))

    rows = explain(wanted, [candidate(wanted, one, fit(wanted, one)) for one in (plenty, short)])

    speeds = {one.node: one.raw for one in rows if one.term == "speed"}
    assert speeds["n1"] == 1.0
    assert (speeds["n2"] or 0.0) < 0.45


def capped(name: str, spare_watts: float, cap_watts: float | None = None) -> NodeCapacity:
    """Return an idle node's capacity, as its agent reports it under a power budget."""
    cap = cap_watts or 1305 + spare_watts
    capacity = PowerCapacity(cap_watts=cap, draw_watts=1305, spare_watts=spare_watts)
    return machine(name, gpus(2, draw_watts=200.0, idle_watts=None), power=capacity)


@pytest.mark.parametrize("load", ["compute", "mixed", "decode"])
@pytest.mark.parametrize("latency", ["low", "medium", "high"])
def test_score_never_rises_when_power_falls(load: str, latency: str) -> None:
    wanted = need(load=load, latency=latency)
    nodes = [capped(f"n{watts}", watts) for watts in (0, 5, 50, 200, 400, 600, 1100)]
    nodes.append(machine("free", gpus(2, idle_watts=None), power=PowerCapacity(draw_watts=0)))
    totals = scores(wanted, [candidate(wanted, one, fit(wanted, one)) for one in nodes])
    assert totals == sorted(totals)


def test_job_stays_on_an_uncapped_node_instead_of_a_starved_rack() -> None:
    own = machine("n5", gpus(2, idle_watts=None), power=PowerCapacity(draw_watts=0))
    options = rank(need(), own, [capped("n3", 5), capped("n4", 0, cap_watts=2000)], 0.0)
    assert [one.name for one in options] == ["n5", "n3", "n4"]
    assert better_nodes(options) == []


def test_migration_destination_is_the_node_with_spare_power() -> None:
    options = rank(need(), None, [capped("n1", 5), capped("n2", 250)], 0.0)
    assert options[0].name == "n2"


def test_unknown_gpu_model_has_unknown_speed() -> None:
    wanted = need()
    place = machine("n1", [replace(one, model="a card of tomorrow") for one in gpus()])

    raw = dict(zip(TERMS, candidate(wanted, place, fit(wanted, place)).raw, strict=True))

    assert raw["work per watt"] is None
    assert raw["speed"] is None

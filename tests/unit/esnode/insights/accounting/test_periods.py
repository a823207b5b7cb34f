"""Tests the rounding of a report's period, the rows by day, and the cost of whole nodes."""

from dataclasses import replace

import pytest
from msgspec import UNSET

from cluster.base.errors import Malformed
from esnode.insights.accounting import recorder, survey
from esnode.insights.accounting.usage import EmptyPeriod, Rates, UsageQuery
from esnode.model.readings.snapshot import NodePower, PowerState
from esnode.views.text.usage import usage_notes, whole_nodes
from tests.support.harness.control.usage import HOUR, START, UsageNode, slurm, stored_node
from tests.support.harness.control.usage_cluster import UsageCluster

NOW = START + 10 * 3600 + 1805
"""Five seconds after a midnight at +05:30."""


@pytest.mark.parametrize(
    ("since", "until", "hours"),
    [
        (START + 1800, START + 9000, range(2)),
        (START, NOW - 5, range(10)),
        (START, START + 10 * 3600, range(10)),
        (START, NOW - 0.2, range(11)),
        (START, NOW, range(11)),
        (NOW - 60, NOW + 60, range(10, 11)),
        (START, NOW + 7200, range(12)),
    ],
)
def test_both_ends_are_rounded_down_unless_the_period_reaches_the_present(since, until, hours):
    rounded = UsageQuery(since, until).rounded(NOW)

    assert (rounded.since, rounded.until) == (START + 3600 * hours.start, START + 3600 * hours.stop)
    assert rounded.hours == range(HOUR + hours.start, HOUR + hours.stop)


@pytest.mark.parametrize(
    ("since", "until"), [(START + 60, START + 3540), (START + 1, START), (NOW + 3600, 1e11)]
)
def test_empty_period_is_an_error(since, until):
    with pytest.raises(EmptyPeriod):
        UsageQuery(since, until).rounded(NOW)


async def test_days_are_in_utc_and_in_order_and_include_unwritten_usage(tmp_path):
    node = stored_node(tmp_path / "n0", 1, 48)
    async with node.running():
        node.run_for(3600, 500, slurm("a"))
        rows = (await node.report(by="day"))["rows"]
        of_job = (await node.report(by="day", job="a"))["rows"]

    days = [(row["name"], row["gpu_hours"]) for row in rows]
    assert days == [("2027-01-15", 16 + 1), ("2027-01-16", 24), ("2027-01-17", 8)]
    assert [(row["name"], row["gpu_hours"]) for row in of_job] == [("2027-01-15", 1)]


async def test_older_peer_is_asked_for_each_day(tmp_path, monkeypatch):
    monkeypatch.setattr(survey, "unix_seconds", lambda: START + 48 * 3600)
    cluster = UsageCluster(tmp_path)
    asker, old = cluster.add("new", jobs=0), cluster.add("old", jobs=2, hours=48)
    expected = await asker.hours(by="day", since=START + 3600, job="job1")

    async def answer_as_before(peer, query):
        if query.by == "day":
            raise Malformed("malformed usage/1 request")
        page = await old.api.answer(peer, query)
        page.file = page.copies = UNSET
        return page

    old.handlers = {survey.USAGE: answer_as_before}

    assert expected == {"2027-01-15": 15, "2027-01-16": 24, "2027-01-17": 8}
    assert await asker.hours(by="day", since=START + 3600, job="job1") == expected


@pytest.mark.parametrize(
    ("earlier", "expected"), [(Rates(0.1, "EUR"), 0.6), (Rates(9.0, "USD"), 1), (Rates(), 1)]
)
async def test_whole_node_is_priced_when_it_uses_the_energy(
    tmp_path, monkeypatch, earlier, expected
):
    node = UsageNode(tmp_path)
    monkeypatch.setattr(recorder, "_LAST_WRITE_SECONDS", 60)
    meter = NodePower(power_watts=1000, source="dcmi", is_estimated=False, age_seconds=0)
    async with node.running() as running:
        for kilowatt_hours, node.configured in enumerate((earlier, earlier, Rates(0.5, "EUR"))):
            power = PowerState(node=meter, node_energy_joules_total=3.6e6 * kilowatt_hours)
            running.observe(replace(node.step(1, 500), power=power))
        unwritten = await node.report()
    written = await node.report()

    assert unwritten["nodes"] == written["nodes"]
    assert (written["nodes"][0]["node_cost"], written["nodes"][0]["currency"]) == (expected, "EUR")
    assert f"the node drew 2.00 kWh, which cost {expected:.2f} EUR." in " ".join(
        usage_notes(written)
    )


@pytest.mark.parametrize("other", [{}, {"node_cost": 1.0, "currency": "USD"}])
def test_whole_nodes_have_no_cost_unless_each_has_one_in_the_same_currency(other):
    node = {"name": "n1", "node_kilowatt_hours": 1.0, "is_node_estimated": False}
    nodes = [node | {"node_cost": 0.5, "currency": "EUR"}, node | {"name": "n2"} | other]

    assert whole_nodes({"nodes": nodes, "unreachable": {}}) == ("2.00", "", "2/2 nodes")

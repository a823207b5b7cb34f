"""Tests the price of a GPU-hour, which follows the rules of the energy price."""

import pytest

from esnode.insights.accounting import recorder
from esnode.insights.accounting.report import build_report
from esnode.insights.accounting.usage import Consumer, Rates, Usage, UsagePage, UsageQuery, UsageRow
from esnode.views.text.usage import figure_cells, usage_table
from tests.support.harness.control.usage import START, UsageNode, slurm

PER_SECOND = 3600.0


@pytest.fixture
def node(tmp_path, monkeypatch):
    node = UsageNode(tmp_path)
    monkeypatch.setattr(recorder, "_LAST_WRITE_SECONDS", 60)
    monkeypatch.setattr(recorder, "unix_seconds", lambda: START + node.seconds)
    monkeypatch.setattr(recorder, "monotonic_seconds", lambda: node.seconds)
    return node


async def hold(node, seconds, price, currency="USD"):
    node.configured = Rates(currency=currency, gpu_price=price)
    node.jobs = (slurm("1"),)
    async with node.running():
        node.run_for(seconds, 500, *node.jobs)


async def total_charge(node):
    return (await node.report(by="node"))["total"]["charge"]


async def test_new_price_leaves_earlier_hours_as_they_were(node):
    await hold(node, 100, PER_SECOND)
    await hold(node, 100, 2 * PER_SECOND)

    assert await total_charge(node) == pytest.approx(300)


@pytest.mark.parametrize(("price", "currency"), [(None, "USD"), (5 * PER_SECOND, "EUR")])
async def test_hours_without_a_price_in_this_currency_get_the_present_one(node, price, currency):
    await hold(node, 100, price, currency)
    await hold(node, 100, PER_SECOND)

    assert await total_charge(node) == pytest.approx(200)


async def test_idle_time_is_free_and_the_energy_cost_stays_unknown(node):
    await hold(node, 100, PER_SECOND)
    node.jobs = ()
    async with node.running():
        node.run_for(100, 60)

    total = (await node.report(by="node"))["total"]

    assert total["charge"] == pytest.approx(100, abs=1)
    assert (figure_cells(total)["CHARGE"][-4:], figure_cells(total)["COST"]) == (" USD", "-")


async def test_no_price_shows_no_column(node):
    await hold(node, 100, None)

    report = await node.report(by="user")

    assert report["total"]["charge"] is None
    assert "CHARGE" not in usage_table(report)[0]


def test_charge_is_unknown_if_one_node_has_no_price():
    def page(**amounts):
        row = UsageRow(Consumer("esnode", "j", "train", "ada"), Usage(gpu_seconds=3600, **amounts))
        return UsagePage(rows=[row], currency="USD")

    answers = [("n1", "r01", page(charge=2.0, charged_seconds=3600)), ("n2", "r01", page())]

    report = build_report(UsageQuery(by="node"), answers, {}, START)

    assert {row["name"]: row["charge"] for row in report["rows"]} == {"n1": 2.0, "n2": None}
    assert report["total"]["charge"] is None

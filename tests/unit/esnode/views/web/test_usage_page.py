"""The Usage page shows the days, the copies, and the cost of the whole nodes."""

from esnode.agent.api.names.documents import without_names
from esnode.insights.accounting.report import CopyAnswer, build_report
from esnode.insights.accounting.usage import (
    Consumer,
    NodeCost,
    NodeEnergy,
    Usage,
    UsagePage,
    UsageQuery,
    UsageRow,
)
from esnode.model.documents.report import UsageReport
from tests.support.harness.views.web_pages import figures, visible_text
from tests.unit.esnode.agent.api.routes.test_view import documents, pages_of

NOON = 1_583_064_000  # 2020-03-01T12:00:00Z


def report_from_a_copy(by):
    rows = [
        UsageRow(Consumer("slurm", day, "train", "ada"), Usage(seconds, seconds, 3.6e6, cost=0.25))
        for day, seconds in (("2020-03-01", 7200), ("2020-02-29", 3600))
    ]
    page = UsagePage(
        rows=rows, currency="EUR", node_energy=NodeEnergy(18e6), node_cost=NodeCost(18e6, 1.25)
    )
    return build_report(
        UsageQuery(by=by), [], {}, NOON, [CopyAnswer("n2", "r01", page, "n1", NOON)]
    )


async def test_page_has_the_days_in_order_and_says_where_a_copy_ends():
    report = without_names(report_from_a_copy("day"), UsageReport)
    pages = pages_of(documents() | {"/v1/report": report})

    markup = await pages.html("view=usage", cookie="esnode_zone=Asia/Tokyo:540")
    text = " ".join(visible_text(markup).split())

    days = text.partition("By day, in UTC")[2]
    assert 0 < days.find("2020-02-29") < days.find("2020-03-01")
    assert "It cost 0.50 EUR. With CPUs and fans, the node cost 1.25 EUR." in text
    assert "n2 comes from a copy on n1, which is complete up to 2020-03-01 21:00" in text
    assert "Usage after that time is lost" in text


def test_names_from_a_copy_are_hidden_like_any_others():
    for by in ("job", "user"):
        report = report_from_a_copy(by)

        assert "ada" in str(report)
        assert not any(name in str(without_names(report, UsageReport)) for name in ("ada", "train"))


async def test_page_has_the_total_charge():
    usage = Usage(7200, charge=5.0, charged_seconds=7200)
    page = UsagePage(rows=[UsageRow(Consumer("slurm", "7", "train", "ada"), usage)], currency="EUR")
    report = build_report(UsageQuery(by="user"), [("n1", "r01", page)], {}, NOON)

    markup = await pages_of(documents() | {"/v1/report": report}).html("view=usage")

    assert figures(markup)["total charge"] == "5.00 EUR"

"""The latency that an inference server reports in its metrics appears in `esnode report` and
`esnode why`.
"""

import sqlite3
from contextlib import closing

import pytest

from cluster.base.structs import replace
from esnode.cli.report import report_csv
from esnode.insights.accounting.meter import UsageMeter
from esnode.insights.accounting.report import build_report
from esnode.insights.accounting.store import FILE_NAME, UsageStore
from esnode.insights.accounting.usage import FIELDS, Bucket, Consumer, Usage, UsageQuery
from esnode.model.readings.app import LatencyTotal
from esnode.model.readings.snapshot import AppState
from esnode.views.text.jobs.why import latency_line
from esnode.views.text.usage import usage_table
from tests.support.builders.scraped_servers import scraped
from tests.support.builders.server_metrics import SGLANG_RECORDED, VLLM_RECORDED
from tests.support.harness.control.usage import HOUR, START, UsageNode, slurm


@pytest.mark.parametrize(
    ("text", "first", "later"),
    [
        (VLLM_RECORDED, 16.653, 0.255),
        (SGLANG_RECORDED, 213.654, 0.117),
        (SGLANG_RECORDED.replace("sglang:", "sglang_"), 213.654, 0.117),
        (VLLM_RECORDED.replace("1631.9596149921417", "NaN"), None, 0.255),
        (
            "llamacpp:tokens_predicted_total 40\nllamacpp:tokens_predicted_seconds_total 2",
            None,
            0.05,
        ),
    ],
)
def test_scrape_gives_the_servers_mean_latencies(text, first, later):
    app = scraped(text)

    totals = app.first_token_latency, app.token_latency

    assert [one and round(one.seconds / one.count, 3) for one in totals] == [first, later]


def test_report_and_why_show_latency_beside_capped_time_across_a_gap_and_a_restart(tmp_path):
    node, meter, app = UsageNode(), UsageMeter(), scraped(VLLM_RECORDED, of="7")
    for totals, limit in (
        ((90, 9), 700),
        ((91, 11), 700),
        (None, 700),
        ((93, 12), 300),
        ((1, 1), 300),
    ):
        reading = totals and replace(
            app, first_token_latency=LatencyTotal(seconds=totals[0], count=totals[1])
        )
        snapshot = node.step(10, 300, slurm("7"), limit=limit)
        snapshot = replace(snapshot, app=AppState(endpoints=(reading,) if reading else ()))
        meter.observe(snapshot, node.workloads(snapshot), node.context())
    store = UsageStore(tmp_path)
    store.add(meter.pending, b"")

    report = build_report(UsageQuery(), [("n1", "r1", store.page(UsageQuery(), "USD"))], {}, START)

    assert latency_line(report["rows"][0]) == (
        "7 reports a mean of 1,000 ms to the first token. Its GPUs were capped for 50% of the time."
    )
    header, (row, total), _ = usage_table(report)
    at = header.index("CAPPED H") + 1
    assert [one[at : at + 2] for one in (header, row, total)] == [
        ["TTFT MS", "TPOT MS"], ["1,000", "-"], ["-", "-"],
    ]  # fmt: skip
    assert report_csv(report).splitlines()[1].split(",")[19:21] == ["1.0", ""]


def test_usage_file_stays_usable_for_agents_without_latency_columns(tmp_path):
    store, bucket = UsageStore(tmp_path), Bucket(HOUR, Consumer("slurm", "7", "a"), "")
    older = FIELDS[: FIELDS.index("first_token_seconds")]
    store.add({bucket: Usage(gpu_seconds=1)}, b"")
    with closing(sqlite3.connect(tmp_path / FILE_NAME, isolation_level=None)) as db:
        for name in FIELDS[len(older) :]:
            db.execute(f"ALTER TABLE usage DROP COLUMN {name}")
        assert store.page(UsageQuery(), "").rows[0].usage == Usage(gpu_seconds=1)

        store.add({bucket: Usage(first_tokens=2)}, b"")
        columns = f"hour, kind, id, name, user, currency, {', '.join(older)}"
        values = f"1, 'slurm', '7', 'a', '', '', 1{', 0' * (len(older) - 1)}"
        db.execute(f"INSERT INTO usage ({columns}) VALUES ({values})")

    assert store.page(UsageQuery(), "").rows[0].usage == Usage(gpu_seconds=2, first_tokens=2)

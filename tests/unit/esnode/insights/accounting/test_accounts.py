"""Tests how stored GPU usage is assigned to Slurm accounts.

Also tests that the reported gain in speed is unknown if an older agent recorded a part of the
usage.
"""

from esnode.insights.accounting.report import build_report
from esnode.insights.accounting.store import UsageStore
from esnode.insights.accounting.usage import Bucket, Consumer, Usage, UsageQuery
from esnode.views.text.usage import usage_notes, usage_table


def report_of(store, by):
    query = UsageQuery(by=by)
    return build_report(query, [("n1", "r01", store.page(query, ""))], {}, 1e6)


def job(number, hour=1, **work):
    return {Bucket(hour, Consumer("slurm", number, "train", "ana"), ""): Usage(3600, **work)}


def test_account_covers_a_jobs_earlier_rows_but_not_an_older_job_with_its_id(tmp_path):
    def hours():
        return {row["name"]: row["gpu_hours"] for row in report_of(store, "account")["rows"]}

    store = UsageStore(tmp_path)
    store.add(job("1") | job("2"), b"")
    assert hours() == {"": 2}

    store.add(job("1", hour=2), b"", accounts={("slurm", "1"): "physics"})
    store.add(job("1", hour=9), b"", accounts={("slurm", "1"): "biology"})
    assert hours() == {"": 1, "physics": 2, "biology": 1}


def test_points_are_unknown_if_an_older_agent_recorded_a_part(tmp_path):
    store, older = UsageStore(tmp_path), {"static_work": 60, "gained_work": 30}
    store.add(job("1", compared_work=100, compared_static_work=60, **older), b"")
    assert report_of(store, "job")["total"]["gained_points"] == 30

    store.add(job("2", **older), b"")
    assert report_of(store, "job")["total"]["gained_points"] is None


def test_text_states_the_slowdown_and_no_gain_over_static_caps(tmp_path):
    store = UsageStore(tmp_path)
    static = {"static_work": 2340, "compared_work": 3600, "compared_static_work": 2340}
    store.add(job("1", uncapped_work=3600, work=2340, **static), b"")
    report = report_of(store, "job")

    text = " ".join((*usage_table(report)[0], *usage_notes(report)))

    assert "Power limits slowed work by an estimated 35%. Tuned caps can be faster" in text
    assert "static" not in text
    assert "GAINED" not in text
    assert report["total"]["gained_points"] == 0


def test_report_by_account_gives_the_hours_without_idle_gpus_and_no_hints(tmp_path):
    store = UsageStore(tmp_path)
    idle = {Bucket(1, Consumer("idle", "", "", ""), ""): Usage(7200, joules=3.6e6)}
    store.add(job("1", joules=3.6e6) | idle, b"", accounts={("slurm", "1"): "physics"})

    notes = " ".join(usage_notes(report_of(store, "account")))

    assert "Without them, it is 1.00 GPU-hours" in notes
    assert "Cost needs" not in notes

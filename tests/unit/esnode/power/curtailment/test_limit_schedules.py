"""An operator can schedule temporary power limits, such as for a daily tariff.

Tests how the command's options are parsed, which limit is in force at each time, and the report
afterwards.
"""

import random
import zoneinfo
from datetime import datetime
from fractions import Fraction
from pathlib import Path
from types import SimpleNamespace

import pytest
import tzdata

from cluster.base.ids import NodeId, OperatorId
from cluster.identity.limit_records import LimitAdded, Period, TemporaryLimit
from cluster.power.limit_schedule import RackLimit, levels
from esnode.base.times import utc_text
from esnode.cli.power.limit_report import may_still_change
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.curtailment.occurrence import Occurrence, report_rack
from esnode.power.curtailment.periods import cut_periods, plan_periods
from esnode.power.curtailment.plan import divide_limit
from esnode.power.node.held_back import recent_limit_source
from esnode.power.report.status_limits import describe_limit
from esnode.views.text.power.limit_report import limit_page, render_limit_report
from simulations.power.operator import SimulatedOperator
from tests.support.harness.views.html_pages import read_page


def at(text):
    return int(datetime.fromisoformat(text).timestamp())


NOW = at("2027-03-20T12:00Z")


def plan(start, until=None, duration=None, is_daily=False):
    return plan_periods(start, until, duration, is_daily=is_daily, now=NOW)


def rack_limit(periods, watts=600, ramp=0, cancelled=None, key=b"a"):
    terms = LimitAdded(rack_watts=(("r01", watts),), periods=periods, ramp_seconds=ramp)
    limit = TemporaryLimit(
        hash=key * 32, terms=terms, signed_by=OperatorId(bytes(16)), operator_name="ada",
        written_unix_seconds=NOW, cancelled_unix_seconds=cancelled,
    )  # fmt: skip
    return RackLimit(limit=limit, watts=watts)


def level(limit, time):
    return limit.level_watts(1000, time, time)


@pytest.mark.parametrize(
    ("start", "until", "expected"),
    [
        ("2027-03-20T16:00Z", "2027-03-20T19:00:00Z", ("16:00", "19:00")),
        ("2027-03-20 17:00 +01:00", "20:00", ("16:00", "19:00")),
        ("17:00 europe/berlin", "20:00", ("16:00", "19:00")),
        ("11am America/Chicago", "2:00 PM", ("16:00", "19:00")),
        ("16:00 UTC", "+7h", ("16:00", "19:00")),
        ("in 4h", "21:00 UTC+2", ("16:00", "19:00")),
        ("now", "19:00Z", ("12:00", "19:00")),
        ("11:00Z", "13:00", ("12:00", "13:00")),
    ],
)
def test_ordinary_spellings_of_a_time_are_understood(start, until, expected):
    first, last = (at(f"2027-03-20T{clock}Z") for clock in expected)
    assert plan(start, until) == (Period(first, last - first),)


@pytest.mark.parametrize(
    ("start", "until", "problem"),
    [
        ("17:00", "20:00Z", "without a time zone"),
        ("now", "20:00", "without a time zone"),
        ("17:00 CST", "20:00", "ambiguous or unknown time zone"),
        ("17:00 Mars/Olympus", "20:00", "does not know"),
        ("2027-03-28 02:30 Europe/Berlin", "05:00", "does not exist"),
        ("2027-10-31 01:00 Europe/Berlin", "02:30", "occurs twice"),
        ("25:00Z", "20:00", "not a valid"),
        ("03/04/2027", "20:00Z", "not a time"),
        ("2027-03-19T10:00Z", "2027-03-19T11:00Z", "in the past"),
        ("2027-03-21T10:00Z", "2027-03-21T09:00Z", "must last"),
        ("now", None, "exactly one"),
    ],
)
def test_ambiguous_or_past_time_is_refused(start, until, problem):
    with pytest.raises(PowerCommandError, match=problem):
        plan(start, until)


def test_any_text_gives_future_periods_or_one_error():
    chance, planned = random.Random(1), 0
    words = [
        "17:00",
        "5pm",
        "Z",
        " ",
        "+",
        "2h",
        "2027-03-28",
        "T",
        "02:30",
        "+01",
        "now",
        "9",
        "d",
    ]
    for _ in range(3000):
        start, until = ("".join(chance.choices(words, k=chance.randint(1, 4))) for _ in range(2))
        try:
            periods = plan(start, until)
        except PowerCommandError:
            continue
        planned += 1
        assert all(one.start_unix_seconds >= NOW and one.seconds > 0 for one in periods)
    assert planned


def test_daily_tariff_follows_daylight_saving_time_and_its_last_day():
    limit = rack_limit(plan("17:00 Europe/Berlin", "2027-04-02 20:00", is_daily=True))
    times = [
        "03-27T15:30",
        "03-27T16:30",
        "03-28T15:30",
        "03-28T18:30",
        "04-02T17:59",
        "04-03T16:00",
    ]
    assert [level(limit, at(f"2027-{time}Z")) for time in times] == [
        None,
        600,
        600,
        None,
        600,
        None,
    ]


def test_daily_limit_over_midnight_fits_a_record_and_is_cut_at_the_key_s_expiry():
    periods = plan("22:00 Europe/Berlin", "06:00", is_daily=True)
    assert len(periods) < 64
    end = at("2027-06-01T23:00Z")
    assert rack_limit(cut_periods(periods, end)).limit.terms.end_unix_seconds == end


def test_ramp_reaches_the_target_by_the_start_and_recovers_as_slowly():
    start = NOW + 1000
    limit = rack_limit((Period(start, 100),), ramp=40)
    offsets = [-41, -39, -19, 0, 100, 111, 139, 141]
    assert [level(limit, start + one) for one in offsets] == [
        None,
        900,
        700,
        600,
        600,
        700,
        900,
        None,
    ]


def test_cancellation_starts_the_recovery_and_removes_later_days():
    limit = rack_limit((Period(NOW, 1000, 5),), ramp=40, cancelled=NOW + 50)
    assert [level(limit, NOW + one) for one in (50, 71, 91, 86_400)] == [600, 800, None, None]
    states = [describe_limit(limit.limit, NOW + one)["state"] for one in (10, 60, 86_400)]
    assert states == ["active", "recovering", "cancelled"]


def test_limit_cancelled_while_ramping_down_recovers_from_where_it_was():
    limit = rack_limit((Period(NOW + 100, 1000),), ramp=40, cancelled=NOW + 80)
    assert [level(limit, NOW + one) for one in (80, 91, 101)] == [800, 900, None]
    assert not limit.is_over(NOW + 91)


def test_limit_never_raises_and_the_lowest_wins():
    limits = [
        rack_limit((Period(NOW, 60),), watts, key=bytes([watts % 256])) for watts in (700, 2000)
    ]
    assert sorted(levels(limits, 1000, NOW, NOW).values()) == [700, 1000]


def test_immediate_limit_applies_on_a_clock_that_is_behind():
    assert level(rack_limit((Period(NOW, 60),)), NOW - 600) == 600


def test_total_is_divided_by_the_budgets_above_the_floors():
    slots = {"u01": NodeId(bytes(16))}
    configs = [SimulatedOperator(watts, slots).rack_config for watts in (3000, 5000)]
    assert [one.watts for one in divide_limit(configs, Fraction(1, 4))] == [2500, 3500]
    assert [one.reachable_watts for one in divide_limit(configs, 1000)] == [2000, 2000]


def record_of(draws, is_announced):
    record = Occurrence(
        id="61616161", rack="r01", start_unix_seconds=NOW, end_unix_seconds=NOW + len(draws),
        limit_watts=600, is_announced=is_announced, baseline_watts=900,
    )  # fmt: skip
    record.add(NOW - 0.5, 1000, 900, "")
    for second, draw in enumerate(draws):
        record.add(NOW + second + 0.5, 600, draw, "" if draw == 500 else "not confirmed by n3")
    return record


@pytest.mark.parametrize(
    ("draws", "is_announced", "is_met", "complied", "breach"),
    [
        ([900, 900] + [500] * 20, False, True, 2.5, 0),
        ([900, 900] + [500] * 20, True, False, 2.5, 1.5),
        ([500] * 10 + [700] * 3 + [500], False, False, 0.5, 3),
        ([500] * 20, True, True, 0, 0),
        ([None] * 20, True, None, None, 0),
    ],
)
def test_report_gives_time_to_comply_and_breach(draws, is_announced, is_met, complied, breach):
    record = record_of(draws, is_announced)
    report = report_rack("r01", record, "n1")
    assert (report["is_met"], record.complied_after_seconds) == (is_met, complied)
    assert record.breach_seconds == breach
    assert bool(report["causes"]) == (not is_met)
    assert (report["shed_joules"] is None) == (draws[0] is None)


def test_long_record_stays_small_and_its_chart_keeps_a_short_breach():
    record = record_of([500] * 5000 + [800] + [500] * 5000, is_announced=True)
    report = report_rack("r01", record, "n1")
    limit = describe_limit(rack_limit((Period(NOW, 10_001),)).limit, NOW + 20_000)
    text = render_limit_report({"schema": "", "limit": limit, "racks": [report]}, 80)
    page = read_page(limit_page({"schema": "", "limit": limit, "racks": [report]}).render(0))
    assert page.charts == 1
    assert any(" of 1 racks met the limit" in line for line in page.texts)
    assert len(record.points) <= 600
    assert report["shed_joules"] == pytest.approx(400 * 10_000, rel=0.001)
    assert text.count("▒") > 1
    assert "1 s, up to 200 W" in text


@pytest.mark.parametrize("missing", [range(20, 60), range(20, 40), range(40)])
def test_record_with_unsampled_time_is_not_met(missing):
    record = record_of([], is_announced=True)
    record.end_unix_seconds = NOW + 60
    for second in sorted(set(range(60)) - set(missing)):
        record.add(NOW + second + 0.5, 600, 500, "")
    report = report_rack("r01", record, "n1", now_unix_seconds=NOW + 100)
    assert report["is_met"] is None
    assert [cause[:24] for cause in report["causes"]] == ["nothing was recorded for"]


def test_record_of_an_active_limit_is_judged_up_to_the_present():
    record = record_of([500] * 20, is_announced=True)
    record.end_unix_seconds = NOW + 3600
    results = [report_rack("r01", record, "n1", now_unix_seconds=NOW + one) for one in (21, 40)]
    assert [result["is_met"] for result in results] == [True, None]


@pytest.mark.parametrize("now", ["2027-03-10T12:00Z", "2027-03-14T17:30Z", "2027-03-28T12:00Z"])
@pytest.mark.parametrize(
    ("start", "until", "seconds_max"),
    [
        ("02:00 America/New_York", "03:00", 3600),
        ("02:30 Europe/Berlin", "03:15", 2700),
        ("00:00 America/Santiago", "01:00", 3600),
        ("02:00 Australia/Lord_Howe", "02:30", 1800),
        ("12:00 Europe/Berlin", "11:30", 24.5 * 3600),
    ],
)
def test_clock_change_does_not_extend_a_daily_limit_to_the_next_day(now, start, until, seconds_max):
    periods = plan_periods(start, until, None, is_daily=True, now=at(now))
    autumn_seconds = 3600 * ("Berlin" in start and until == "03:15")  # the hour occurs twice
    assert max(period.seconds for period in periods) == seconds_max + autumn_seconds
    assert periods[0].start_unix_seconds < at(now) + 2 * 86_400
    assert sum(period.days for period in periods) >= 1820


def test_daily_limit_between_two_zones_is_skipped_while_its_end_precedes_its_start():
    periods = plan("05:00Z", "06:30 Europe/Berlin", is_daily=True)
    assert {period.seconds for period in periods} == {1800}


@pytest.mark.parametrize("has_host_zones", [True, False])
def test_zone_names_work_on_a_python_without_its_own_zones(monkeypatch, tmp_path, has_host_zones):
    """Time zone names work on a Python that has no zone files of its own, as in our packages.

    The host's file for Berlin has Tokyo's data here, which shows whether it was used.
    """
    host = tmp_path / "zoneinfo"
    if has_host_zones:
        (host / "Europe").mkdir(parents=True)
        tokyo = Path(tzdata.__file__).parent / "zoneinfo/Asia/Tokyo"
        (host / "Europe/Berlin").write_bytes(tokyo.read_bytes())
    monkeypatch.setattr("esnode.base.inputs.times._HOST_ZONES", str(host))
    monkeypatch.delenv("PYTHONTZPATH", raising=False)
    zoneinfo.reset_tzpath(())
    zoneinfo.ZoneInfo.clear_cache()
    try:
        (period,) = plan("2027-03-21 17:00 Europe/Berlin", duration="1h")
    finally:
        zoneinfo.reset_tzpath()
        zoneinfo.ZoneInfo.clear_cache()
    assert period.start_unix_seconds == at(
        "2027-03-21T08:00Z" if has_host_zones else "2027-03-21T16:00Z"
    )


def test_samples_after_the_end_do_not_change_which_record_is_reported():
    record = record_of([500] * 20, is_announced=False)
    record.add(NOW + 20.5, 1000, 900, "")
    at_end = record.completeness

    record.add(NOW + 21.5, 1000, 900, "")

    assert record.completeness == at_end


@pytest.mark.parametrize(("seconds", "expected"), [(10, True), (21, True), (26, False)])
def test_report_is_provisional_until_shortly_after_the_end(seconds, expected):
    limit = describe_limit(rack_limit((Period(NOW, 20),)).limit, NOW + seconds)
    record = report_rack("r01", record_of([500] * 20, is_announced=False), "n1")["record"]
    assert may_still_change(limit, [record], NOW + seconds) == expected


def test_report_of_a_cancelled_limit_ends_at_the_cancellation():
    limit = describe_limit(rack_limit((Period(NOW, 20),)).limit, NOW + 10)
    report = {
        "limit": limit | {"state": "cancelled", "end_unix_seconds": NOW + 10},
        "racks": [report_rack("r01", record_of([500] * 20, is_announced=False), "n1")],
    }

    assert f"until {utc_text(NOW + 10)}" in render_limit_report(report, 80)


@pytest.mark.parametrize("is_provisional", [True, False])
def test_text_and_page_both_mark_provisional_figures(is_provisional):
    report = {
        "limit": describe_limit(rack_limit((Period(NOW, 20),)).limit, NOW + 10),
        "racks": [report_rack("r01", record_of([500] * 20, is_announced=False), "n1")],
        "is_provisional": is_provisional,
    }

    assert ("provisional" in render_limit_report(report, 80)) == is_provisional
    assert ("provisional" in limit_page(report).render(NOW)) == is_provisional


@pytest.mark.parametrize(
    ("seconds", "source"), [(10, "temporary"), (21, "temporary"), (60, "rack")]
)
def test_cancelled_limit_is_blamed_until_the_caps_can_recover(seconds, source):
    state = SimpleNamespace(
        domain_configs={"rack:r01": SimpleNamespace(domain_id="rack:r01", budget_watts=1000)},
        domain_limits={"rack:r01": [rack_limit((Period(NOW, 3600),), cancelled=NOW + 20)]},
    )
    power = SimpleNamespace(
        deps=SimpleNamespace(rack_state=state, clock=lambda: 0.0),
        governor=SimpleNamespace(power=SimpleNamespace(binding_domain=lambda now: "rack:r01")),
    )
    assert recent_limit_source(power, NOW + seconds) == source

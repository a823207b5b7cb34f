"""The charts and the highest draws show only what was recorded."""

from datetime import UTC, datetime

import pytest

from esnode.base.clock import unix_seconds
from esnode.insights.history.minutes import series
from esnode.power.forecast import record
from esnode.views.text.html_page import time_labels
from esnode.views.web.charts import Line, drawn_points, time_chart
from esnode.views.web.local_time import LocalClock
from tests.support.harness.views.web_pages import Pages, figures, visible_text
from tests.unit.esnode.agent.api.routes.test_view import documents, pages_of

STEP_SECONDS = 75
RECORD = {"domain": "rack:r01", "bound": "budget", "at_ms": 0, "is_draw_complete": True}
RECORD |= {"draw_watts": 3370, "bound_watts": 4000, "recorded_minutes": 30}
RECORD |= {"partial_minutes": 0, "over_minutes": 0}


@pytest.fixture
def drawn(monkeypatch):
    """The values of the power chart's lines as they are drawn, by style and step."""
    lines_by_style = {}
    start = unix_seconds() - 8 * STEP_SECONDS

    def chart(title, lines, *arguments, **options):
        shift_seconds = 60 if title == "Power" else 0  # a rack's minutes are dated by their start
        for line, points in zip(lines, drawn_points(lines), strict=True) if "ower" in title else ():
            lines_by_style[line.style] = {
                round((at + shift_seconds - start) / STEP_SECONDS): value
                for at, value in points
                if value is not None
            }
        return time_chart(title, lines, *arguments, **options)

    for page in ("rack", "node"):
        monkeypatch.setattr(f"esnode.views.web.pages.{page}.time_chart", chart)
    return lines_by_style


def served_with(values_by_metric):
    """Serve eight steps of the minute history, where None was not recorded."""
    start_ms = round(1000 * (unix_seconds() - 8 * STEP_SECONDS))
    stored = [
        {
            "name": name,
            "labels": {},
            "points": [
                (start_ms + 1000 * STEP_SECONDS * step, value)
                for step, value in enumerate(values)
                if value is not None
            ],
        }
        for name, values in values_by_metric.items()
    ]
    return documents() | {
        "/v1/history/minutes": {"series": stored, "step_ms": 1000 * STEP_SECONDS},
        "/v1/racks/r01/history": {"highest": [RECORD], "nodes": ["n1"]},
    }


@pytest.mark.parametrize("period", ["15m", "7d"])
async def test_budgets_line_ends_while_no_budget_applied(drawn, period):
    served = served_with(
        {
            series.MINUTE_DRAW: [3370] * 3 + [4200] + [3370] * 4,
            series.BOUND: [4000] * 3 + [None] + [4000] * 4,
            series.NO_BOUND: [None] * 3 + [1],
        }
    )
    fine = {"name": "esnode_rack_verdict_draw_watts", "labels": {}, "points": [(0, 3370)]}
    served["/v1/demand"] = {"series": [fine], "step_ms": 6000}

    await pages_of(served).html(f"rack=r01&period={period}")

    assert drawn["draw"][3] == 4200
    assert sorted(drawn["budget"]) == [0, 1, 2, 4, 5, 6, 7]


async def test_highest_draw_includes_the_time_without_a_budget():
    served = served_with({})
    unbounded = RECORD | {"bound": "none", "draw_watts": 4200, "bound_watts": 0}
    unbounded["maximum"] = dict(unbounded)
    served["/v1/racks/r01/history"]["highest"].append(unbounded)

    markup = await pages_of(served).html("rack=r01")

    assert figures(markup)["rack:r01 highest none"] == "4.20 kW"
    assert "Never over" not in visible_text(markup)


async def test_never_over_says_where_the_record_ends():
    served = served_with({})
    end = datetime(2020, 1, 2, 14, 5, tzinfo=UTC).timestamp()
    served["/v1/racks/r01/history"]["highest"] = [RECORD | {"recorded_until_ms": 1000 * end}]

    markup = await pages_of(served).html("rack=r01")

    assert "Never over until 2020-01-02 14:05" in visible_text(markup)


async def test_overload_shows_before_its_first_minute_is_recorded():
    served = served_with({})
    verdict = served["/v1/cluster"]["racks"][0]["verdict"]
    verdict |= {"draw_watts": 4500, "budget_watts": 4000}

    text = visible_text(await pages_of(served).html("rack=r01"))

    assert "Over now" in text
    assert "Never over" not in text


async def test_nodes_cap_is_the_recorded_one_and_is_not_held_across_a_gap(drawn):
    caps = [2390, 1400, 1400, None, None, None, 2390, 2390]

    await pages_of(served_with({series.NODE_CAP: caps})).html("node=n1")

    assert drawn["caps"] == {0: 2390, 1: 1400, 2: 1400, 6: 2390, 7: 2390}


@pytest.mark.parametrize(
    ("query", "metrics"),
    [
        ("rack=r01", {series.MINUTE_DRAW: [2100, 2100, 2300], series.ESTIMATED: [None, None, 1]}),
        ("node=n1", {series.NODE_DRAW: [2100, 2100], series.NODE_ESTIMATE: [None, None, 2300]}),
    ],
)
async def test_estimated_draw_has_a_line_of_its_own(drawn, query, metrics):
    markup = await pages_of(served_with(metrics)).html(query)

    assert 2300 not in drawn["draw"].values()
    assert drawn["estimate"][2] == 2300
    assert "Estimated draw" in visible_text(markup)


def test_draw_does_not_cross_a_limit_that_it_kept():
    draw = Line("Draw", "draw", [(0, 1400), (75, 2100)])
    bound = Line("Budget or limit", "budget", [(0, 1500), (75, 2500)], is_bound=True)

    draws, bounds = drawn_points([draw, bound])

    assert draws == [(0, 1400), (75, 1400), (75, 2100)]
    assert bounds == [(0, 1500), (75, 1500), (75, 2500)]


async def test_past_limit_is_not_called_a_budget():
    served = served_with({series.MINUTE_DRAW: [1400, 2100], series.BOUND: [1500, 2500]})

    assert "Budget or limit" in visible_text(await pages_of(served).html("rack=r01"))


@pytest.mark.parametrize("period", ["15m", "7d"])
async def test_other_nodes_fill_the_outages_in_a_racks_chart(drawn, period):
    def minutes(recorded):
        values = {series.MINUTE_DRAW: 3370, series.BOUND: 4000}
        by_metric = {
            name: [watts if step in recorded else None for step in range(8)]
            for name, watts in values.items()
        }
        return served_with(by_metric)["/v1/history/minutes"]

    by_node = {"n1": minutes({0, 1, 6, 7}), "n2": minutes(set(range(6)))}
    served = served_with({})
    served["/v1/racks/r01/history"]["nodes"] = list(by_node)
    times = [at - 60_000 for at, _ in by_node["n1"]["series"][0]["points"]]  # the minutes' starts
    fine = [
        {"name": name, "labels": {}, "points": [(at, 3370) for at in times]}
        for name in (record.RACK_DRAW, record.BUDGET)
    ]
    served["/v1/demand"] = {"series": fine, "step_ms": 6000}

    def answer(target):
        path, _, query = target.partition("?")
        return by_node[query[5:7]] if path == "/v1/history/minutes" else served.get(path)

    await Pages(answer).html(f"rack=r01&period={period}")

    assert set(drawn["draw"]) >= {0, 1, 3, 4, 6, 7}
    assert set(drawn["budget"]) >= {0, 1, 3, 4, 6, 7}


async def test_table_gives_the_highest_watts_beside_the_closest_minute():
    maximum = {"at_ms": 0, "draw_watts": 2100, "bound_watts": 2500}
    maximum |= {"is_draw_complete": True, "is_draw_estimated": False}
    cut = RECORD | {"draw_watts": 1590, "bound_watts": 1700, "maximum": maximum}
    peak = RECORD | {"bound": "peak", "draw_watts": 1600, "bound_watts": 1900}
    unbounded = RECORD | {"bound": "none", "draw_watts": 2110, "bound_watts": 0}
    served = served_with({})
    served["/v1/racks/r01/history"]["highest"] = [cut, unbounded, peak]

    markup = await pages_of(served).html("rack=r01")

    assert figures(markup)["rack:r01 highest budget"] == "2.10 kW"
    assert figures(markup)["rack:r01 closest budget"].endswith("1.59 kW of 1.70 kW")
    assert "Over only while not set" not in visible_text(markup)


async def test_week_across_a_change_of_summer_time_is_labelled_in_local_time():
    clock = LocalClock("Europe/Berlin:60")
    start = datetime(2027, 3, 25, tzinfo=UTC).timestamp()  # the change is on the 28th
    points = [(start + 3600 * hour, 1000.0) for hour in range(7 * 24)]

    chart = time_chart("Power", [Line("Draw", "draw", points)], str, "", clock)
    labels = time_labels(start, 7 * 86_400, 4.5, clock.zone)

    assert chart.svg
    assert len(labels) >= 3
    assert {datetime.fromtimestamp(one["value"], clock.zone).hour for one in labels} == {0}


@pytest.fixture
def value_at(monkeypatch):
    """Return the value of a line of the rack's chart, some seconds after the history's start."""
    drawn_lines = {}
    start = unix_seconds() - 8 * STEP_SECONDS

    def chart(title, lines, *arguments, **options):
        drawn_lines.update({line.style: line.points for line in lines})
        return time_chart(title, lines, *arguments, **options)

    def value(style, seconds):
        return [watts for at, watts in drawn_lines[style] if at <= start + seconds][-1]

    monkeypatch.setattr("esnode.views.web.pages.rack.time_chart", chart)
    return value


def with_limit(served, start_seconds, end_seconds, watts):
    start = unix_seconds() - 8 * STEP_SECONDS
    limit = {"rack_watts": {"r01": watts}, "state": "ended"}
    limit |= {"start_unix_seconds": start + start_seconds, "end_unix_seconds": start + end_seconds}
    return served | {"/v1/power/limits": {"limits": [limit]}}


@pytest.mark.parametrize("period", ["15m", "7d"])
async def test_limit_that_no_whole_minute_had_is_drawn_and_looks_like_no_breach(value_at, period):
    served = served_with({series.MINUTE_DRAW: [3370] * 8, series.BOUND: [4000] * 8})

    await pages_of(with_limit(served, 200, 260, 2500)).html(f"rack=r01&period={period}")

    times = (195, 205, 255, 265)
    assert [value_at("budget", at) for at in times] == [4000, 2500, 2500, 4000]
    assert [value_at("draw", at) for at in times] == [3370, None, None, 3370]


async def test_finer_record_gives_the_draw_during_a_short_limit(value_at):
    served = served_with({series.MINUTE_DRAW: [3370] * 8, series.BOUND: [4000] * 8})
    start_ms = 1000 * (unix_seconds() - 8 * STEP_SECONDS)
    points = [(start_ms + 1000 * seconds, 2400) for seconds in range(198, 236, 6)]
    fine = {"name": record.RACK_DRAW, "labels": {}, "points": points}
    served["/v1/demand"] = {"series": [fine], "step_ms": 6000}

    await pages_of(with_limit(served, 200, 260, 2500)).html("rack=r01")

    times = (195, 205, 230, 255, 265)
    assert [value_at("draw", at) for at in times] == [3370, 2400, 2400, None, 3370]


async def test_limit_before_the_first_recorded_budget_looks_like_no_breach(value_at):
    served = served_with({series.MINUTE_DRAW: [3370] * 8, series.NO_BOUND: [1] * 8})
    start_ms = 1000 * (unix_seconds() - 8 * STEP_SECONDS)
    points = [(start_ms + 1000 * seconds, 4000) for seconds in range(120, 600, 6)]
    fine = {"name": record.BUDGET, "labels": {}, "points": points}
    served["/v1/demand"] = {"series": [fine], "step_ms": 6000}

    await pages_of(with_limit(served, 200, 260, 2500)).html("rack=r01")

    assert [value_at("budget", at) for at in (195, 205)] == [4000, 2500]
    assert [value_at("draw", at) for at in (195, 205, 265)] == [3370, None, 3370]


async def test_breach_of_a_long_limit_stays_and_its_steps_are_exact(value_at):
    bounds = [4000, 4000, 4000, 2500, 2500, 2500, 4000, 4000]
    served = served_with({series.MINUTE_DRAW: [3370] * 8, series.BOUND: bounds})

    await pages_of(with_limit(served, 110, 370, 2500)).html("rack=r01&period=3h")

    assert [value_at("budget", at) for at in (105, 115, 365, 375)] == [4000, 2500, 2500, 4000]
    assert value_at("draw", 250) == 3370


async def test_finer_record_shows_a_new_budget_from_its_first_seconds(value_at):
    served = served_with(
        {
            series.MINUTE_DRAW: [3370] * 8,
            series.NO_BOUND: [1] * 4,
            series.BOUND: [None] * 4 + [4000] * 4,
        }
    )
    start_ms = 1000 * (unix_seconds() - 8 * STEP_SECONDS)
    points = [(start_ms + 1000 * seconds, 4000) for seconds in range(120, 600, 6)]
    fine = {"name": record.BUDGET, "labels": {}, "points": points}
    served["/v1/demand"] = {"series": [fine], "step_ms": 6000}

    await pages_of(served).html("rack=r01")

    assert [value_at("budget", at) for at in (100, 125, 200)] == [None, 4000, 4000]


@pytest.mark.parametrize("minutes", [{}, {series.NO_BOUND: [1]}], ids=["fine", "refined"])
async def test_mean_of_two_budgets_is_drawn_as_no_step_of_its_own(value_at, minutes):
    served = served_with(minutes)
    start_ms = 1000 * (unix_seconds() - 8 * STEP_SECONDS)
    budgets = [4000] * 30 + [3250] + [2500] * 60
    points = [(start_ms + 6000 * step, watts) for step, watts in enumerate(budgets)]
    fine = {"name": record.BUDGET, "labels": {}, "points": points}
    served["/v1/demand"] = {"series": [fine], "step_ms": 6000}

    await pages_of(served).html("rack=r01")

    assert [value_at("budget", at) for at in (177, 183, 189)] == [4000, 4000, 2500]

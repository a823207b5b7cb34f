"""The agent stores a summary of its rack's power for each minute.

Tests that the stored and served figures equal a direct calculation from the readings.
"""

import random
from statistics import fmean
from types import SimpleNamespace

import pytest

from cluster.base.structs import replace
from esnode.agent.api.routes.minute_history import MinuteHistoryApi, Options
from esnode.config import Config
from esnode.insights.history.minutes import highest, series
from esnode.insights.history.minutes.recorder import DomainReading, MinuteRecorder
from esnode.model.domain_draw import Load, add_loads
from tests.support.builders.snapshots import rich_snapshot

START = 1_800_000_000
BUDGET, PEAK = 5000, 6000


class Rack:
    """Feeds a recorder one reading a second, and writes each sample at once."""

    def __init__(self, folder):
        self.seconds = 0
        self.readings = []
        self.recorder = MinuteRecorder(folder, Config(), lambda: self.readings, self.clock)
        self.api = MinuteHistoryApi(self.recorder, SimpleNamespace(), self.clock)
        self.snapshot = rich_snapshot()

    def clock(self):
        return START + self.seconds

    def play(self, draws, budget=BUDGET, *, is_complete=True):
        for watts in draws:
            self.seconds += 1
            loads = [Load(watts)] if is_complete else [Load(watts), Load(None)]
            draw = add_loads(loads, None, budget or 0)
            self.readings = [DomainReading("rack:r01", draw, budget and PEAK, budget is not None)]
            written_at = self.recorder._tick_seconds
            self.recorder.observe(replace(self.snapshot, taken_at_seconds=self.seconds))
            if self.recorder._tick_seconds != written_at:
                self.recorder.record(self.seconds, *self.recorder._latest())

    async def highest(self):
        return {record["bound"]: record for record in await self.api._highest_draws()}

    async def points(self, metric, seconds):
        (found, *_) = (await self.api._series(Options(metric=metric, seconds=seconds)))["series"]
        return [value for _, value in found["points"]]


@pytest.fixture
def rack(tmp_path):
    made = Rack(tmp_path)
    yield made
    made.recorder.close()


@pytest.mark.parametrize("seed", range(3))
async def test_highest_minute_is_that_of_any_sixty_readings(rack, seed):
    rng = random.Random(seed)
    draws = [rng.randint(3000, 5900) for _ in range(900)]

    rack.play([*draws, *[1000] * 130])

    found = await rack.highest()
    assert found["budget"]["draw_watts"] == round(
        max(fmean(draws[at : at + 60]) for at in range(841))
    )
    assert (found["peak"]["draw_watts"], found["peak"]["bound_watts"]) == (max(draws), PEAK)
    assert found["budget"]["over_minutes"] == found["peak"]["over_minutes"] == 0


async def test_one_minute_over_budget_stays_visible_in_a_week(rack):
    rack.play([3000] * 630 + [5400] * 60 + [3000] * 600)

    assert (await rack.highest())["budget"]["over_minutes"] >= 1
    assert max(await rack.points(series.MINUTE_DRAW, 7 * 86_400)) == 5400


async def test_cut_is_no_overload_and_no_budget_is_averaged(rack):
    rack.play([4800] * 330)
    rack.play([2900] * 330, budget=3000)

    assert (await rack.highest())["budget"]["over_minutes"] == 0
    assert set(await rack.points(series.BOUND, 3600)) == {BUDGET, 3000}
    assert set(await rack.points(series.BOUND, 86_400)) <= {BUDGET, 3000}


async def test_draw_without_a_node_is_kept_apart_as_a_lower_bound(rack):
    rack.play([2000] * 200)
    rack.play([4000] * 200, is_complete=False)

    record = (await rack.highest())["budget"]
    assert (record["draw_watts"], record["is_draw_complete"]) == (4000, False)
    assert 0 < record["partial_minutes"] < record["recorded_minutes"]
    assert set(await rack.points(series.MINUTE_DRAW, 3600)) == {2000}


async def test_first_minute_has_no_record_and_no_error(rack):
    rack.play([2000] * 30)

    document = await rack.api._series(Options())
    assert (document["series"], document["recording_error"]) == ([], None)
    assert not rack.recorder.folder.exists()


async def test_gpus_are_recorded_without_a_budget(rack):
    rack.recorder._read_domains = list
    rack.play([0] * 130)

    used_bytes = rack.snapshot.gpus[0].reading.memory_used_bytes
    uuid = rack.snapshot.gpus[0].uuid
    points = await rack.points(f'{series.GPU_MEMORY}{{uuid="{uuid}"}}', 900)
    assert points[0] == pytest.approx(used_bytes, abs=2**23)


def test_node_that_was_down_hides_no_overload_of_its_peers():
    record = {"domain": "rack:r01", "bound": "budget", "bound_watts": BUDGET, "partial_minutes": 0}
    record |= {"at_ms": 0}
    long = record | {"draw_watts": 4000, "recorded_minutes": 900, "over_minutes": 0}
    short = record | {"draw_watts": 5200, "recorded_minutes": 30, "over_minutes": 2}

    # These records are those of 0.12.0, so the maximum is only a lower bound.
    maximum = {"at_ms": 0, "draw_watts": 5200, "bound_watts": BUDGET}
    maximum |= {"is_draw_complete": False, "is_draw_estimated": False}
    assert highest.merge([long, short]) == [short | {"recorded_minutes": 900, "maximum": maximum}]


def test_node_that_was_down_hides_no_outage_that_its_peer_saw():
    returned = {"domain": "rack:r01", "bound": "budget", "bound_watts": BUDGET, "at_ms": 0}
    returned |= {"draw_watts": 4000, "recorded_minutes": 3, "over_minutes": 0, "partial_minutes": 0}

    (record,) = highest.merge([returned, returned | {"partial_minutes": 1}])

    assert record["partial_minutes"] == 1


async def test_draw_without_a_budget_is_recorded_and_is_no_overload(rack):
    rack.play([3370] * 200, budget=4000)
    rack.play([4200] * 180, budget=None)
    rack.play([3370] * 200, budget=4000)

    found = await rack.highest()
    assert (found["none"]["draw_watts"], found["budget"]["draw_watts"]) == (4200, 3370)
    assert found["none"]["over_minutes"] == found["budget"]["over_minutes"] == 0
    for_older_agent = await rack.api.answer_highest(None, "")
    assert {record["bound"] for record in for_older_agent} == {"budget", "peak"}


@pytest.mark.parametrize("days", [1, 7])
async def test_overload_in_a_short_record_is_charted_at_its_time(rack, days):
    rack.play([3000] * 1800 + [5400] * 120 + [3000] * 300)

    document = await rack.api._series(Options(metric=series.MINUTE_DRAW, seconds=days * 86_400))

    times = [at / 1000 - START for at, watts in document["series"][0]["points"] if watts == 5400]
    assert times
    assert all(1800 <= at <= 1980 for at in times)


async def test_nodes_cap_is_recorded(rack):
    for cap_watts in (2390, 1400):
        rack.recorder._cap_watts = lambda watts=cap_watts: watts
        rack.play([1000] * 200)

    points = await rack.points(series.NODE_CAP, 900)
    assert (points[0], points[-1]) == (2390, 1400)


@pytest.mark.parametrize("idle_seconds", [130, 150, 170])
@pytest.mark.parametrize("busy_seconds", [60, 240])
async def test_maximum_is_the_highest_draw_although_a_later_one_is_closer_to_its_bound(
    rack, idle_seconds, busy_seconds
):
    rack.play([1000] * idle_seconds + [2100] * busy_seconds, budget=4000)
    rack.play([1590] * 200, budget=1700)

    (record,) = highest.merge([(await rack.highest())["budget"]])

    assert record["bound_watts"] == 1700
    assert record["draw_watts"] < 1700
    maximum = record["maximum"]
    assert (maximum["draw_watts"], maximum["bound_watts"]) == (2100, 4000)
    assert maximum["is_draw_complete"]


async def test_maximum_is_kept_if_the_same_minute_has_a_closer_mean(tmp_path):
    for offset in range(0, 60, 10):
        rack = Rack(tmp_path / str(offset))
        rack.play([1590] * (130 + offset), budget=1700)
        rack.play([3000] * 20, budget=9000)
        rack.play([0] * 200, budget=9000)

        record = (await rack.highest())["budget"]
        rack.recorder.close()

        assert record["maximum"]["draw_watts"] == round((40 * 1590 + 20 * 3000) / 60)
        assert record["maximum"]["bound_watts"] == 9000

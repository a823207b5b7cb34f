"""Each node stores how many watts its GPUs wanted over time.

Tests that history, and the timeline of a rack's draw that is computed from it.
"""

from contextlib import closing
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from cluster.base.structs import replace
from esnode.config import Config
from esnode.insights.history.database import FILE_NAME
from esnode.insights.history.demand import DemandRecorder
from esnode.insights.history.query import Query
from esnode.insights.history.series import parse_selectors
from esnode.power.forecast import record
from esnode.power.forecast.timeline import rack_timeline
from tests.support.builders.snapshots import rich_snapshot

NOW, DAY = 1_800_000_000, 86400
SNAPSHOT = rich_snapshot()
GPU = next(gpu for gpu in SNAPSHOT.gpus if gpu.reading)


class Node:
    def __init__(self, folder, *, budget_watts=None, **keys):
        rack = SimpleNamespace(
            rack_config=budget_watts and SimpleNamespace(budget_watts=budget_watts), limits=()
        )
        self.alarms, self.latest = [], None
        power = SimpleNamespace(rack_state=rack, raise_ongoing_alarm=self.alarms.append)
        self.recorder = DemandRecorder(
            folder,
            Config(**{"power_control": "observe", **keys}),
            power,
            lambda: self.latest,
        )

    async def play(self, draws):
        """Give the demand recorder a GPU reading at each second in `draws`.

        A draw of None is a GPU that cannot be read.
        """
        with closing(self.recorder):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.recorder.run)
                for seconds, watts in draws.items():
                    reading = watts and replace(GPU.reading, power_average_watts=watts)
                    gpus = (replace(GPU, reading=reading),)
                    snapshot = replace(SNAPSHOT, taken_at_seconds=seconds, gpus=gpus)
                    self.latest = NOW + seconds, snapshot
                    self.recorder.observe(snapshot)
                    await trio.testing.wait_all_tasks_blocked()
                nursery.cancel_scope.cancel()

    def read(self, name):
        query = Query(self.recorder.folder, parse_selectors(name), 0, 2**62)
        return {at // 1000 - NOW: value for _, points in query.series() for at, value in points}


@pytest.fixture(autouse=True)
def _write_without_threads(monkeypatch):
    async def run_sync(function, *arguments, **_):
        function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_sync)


async def test_unreadable_gpu_and_downtime_are_gaps(tmp_path):
    await Node(tmp_path).play({0: 300.4, 1: 999, 5: None, 10: 500})
    node = Node(tmp_path)
    await node.play({600: 700})

    assert node.read(record.DRAW) == {0: 300, 10: 500, 600: 700}
    assert node.read(record.OBSERVING) == {0: 1, 5: 1, 10: 1, 600: 1}


@pytest.mark.parametrize(("keys", "days"), [({}, 30), ({"power_demand_retention_days": 2}, 2)])
async def test_record_expires_after_its_retention(tmp_path, keys, days):
    node = Node(tmp_path, **keys)
    await node.play({day * DAY: 300 for day in range(days + 4)})

    assert min(node.read(record.DRAW)) == 3 * DAY


async def test_enforcing_node_records_only_under_a_budget(tmp_path):
    await Node(tmp_path, power_control="enforce").play({0: 300})
    assert not list(tmp_path.iterdir())

    node = Node(tmp_path, power_control="enforce", budget_watts=5000)
    await node.play({0: 300})
    assert (node.read(record.BUDGET), node.read(record.OBSERVING)) == ({0: 5000}, {0: 0})


async def test_damaged_record_raises_an_alarm_and_starts_again(tmp_path):
    await Node(tmp_path).play({0: 300})
    node = Node(tmp_path)
    (node.recorder.folder / FILE_NAME).write_bytes(b"torn" * 1024)
    await node.play({5: 400, 10: 500, 15: 600})

    (alarm,) = node.alarms
    assert alarm.startswith("demand is not being recorded")
    assert node.read(record.DRAW) == {10: 500, 15: 600}


def response(step_ms=10_000, **series):
    return {
        "from_ms": 0,
        "step_ms": step_ms,
        "series": [
            {"name": getattr(record, name), "points": [(1000 * at, v) for at, v in points.items()]}
            for name, points in series.items()
        ],
    }


def test_timeline_keeps_gaps_and_marks_incomplete_sums():
    first = response(NODE_DRAW={0: 1000, 10: 1100, 30: 1300})
    second = response(NODE_ESTIMATE={0: 500, 30: 700})

    timeline = rack_timeline([first, second], 2, 50)

    assert timeline.draw == [(0, 1550), (10, None), (20, None), (30, 2050)]
    assert timeline.partial_draw == [(0, None), (10, 1150), (20, None), (30, None)]
    assert timeline.is_estimated


def test_timeline_shows_a_budget_as_observed_until_the_last_node_enforces():
    budget = {0: 5000, 10: 5000}
    first = response(BUDGET=budget, OBSERVING={0: 0, 10: 0})
    second = response(BUDGET=budget, OBSERVING={0: 1, 10: 0})

    timeline = rack_timeline([first, second], 2, 0)

    assert timeline.observed_budget == [(0, 5000), (10, None)]
    assert timeline.budget == [(0, None), (10, 5000)]


def test_timeline_uses_the_longest_step_of_the_nodes():
    records = [response(NODE_DRAW={0: 100, 10: 300}), response(20_000, NODE_DRAW={0: 500})]

    assert rack_timeline(records, 2, 0).draw == [(0, 700)]

"""A repeating event cannot push other events out of a node's stored timeline."""

from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked, wait_all_threads_completed

from esnode.base.clock import unix_seconds
from esnode.federation.events import ClusterEvents
from esnode.insights.history.repeats import QUIET_SECONDS, UNFOLDED_MAX, RepeatFolder
from esnode.insights.history.timeline import Event, EventFilter
from esnode.insights.history.timeline_log import TimelineLog

PEERS = SimpleNamespace(own_name=lambda: "n1")


def stored(reasons, interval_seconds=1):
    folder = RepeatFolder()
    events = (
        Event(id=at, at="", unix_seconds=at * interval_seconds, kind="gpu", subject="", reason=text)
        for at, text in enumerate(reasons)
    )
    due = [kept for event in events for kept in folder.add(event)]
    return [event.reason for event in (*due, *folder.held())]


def test_a_day_of_repeats_with_changing_figures_is_stored_once_an_hour():
    reasons = stored((f"GPU 1 is hot: {80 + at % 9} C" for at in range(8640)), 10)

    assert len(reasons) == UNFOLDED_MAX + 24
    assert reasons[UNFOLDED_MAX].endswith("(361 times in 1 h 0 min)")


@pytest.mark.parametrize("template", ["GPU {} is hot", "Xid {}: a fault", "n{} failed"])
def test_events_about_different_things_are_all_stored(template):
    reasons = [template.format(number) for number in range(20)]

    assert stored(reasons) == reasons


def test_rare_repeats_are_all_stored():
    assert stored(["fan stopped"] * 20, QUIET_SECONDS) == ["fan stopped"] * 20


def test_flapping_ends_with_the_last_state():
    assert stored(["closed", "open"] * 50 + ["closed"])[-1].startswith("closed (46 times")


async def test_flood_is_one_event_while_it_lasts_and_after_a_restart(tmp_path):
    events = ClusterEvents(unix_seconds)
    timeline = TimelineLog(tmp_path, events, PEERS)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(timeline.run)
        events.add("gpu", "gpu", reason="the first event")
        for _ in range(3):
            for _ in range(700):
                events.add("heat", "heat", reason="GPU 1 is critical")
            await wait_all_tasks_blocked()
            await wait_all_threads_completed()
            await wait_all_tasks_blocked()
        during = await timeline.local(EventFilter())
        events.close()

    restarted = TimelineLog(tmp_path, ClusterEvents(unix_seconds), PEERS)
    assert await restarted.local(EventFilter()) == during
    first, *_, last = during.events
    assert (first.reason, len(during.events)) == ("the first event", UNFOLDED_MAX + 2)
    assert last.reason.startswith("GPU 1 is critical (2,095 times in ")

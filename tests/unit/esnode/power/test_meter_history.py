"""A stopping agent leaves its power meter's readings for the next agent that starts."""

import pytest
import trio
import trio.testing

from esnode.model.readings.snapshot import NodePower
from esnode.power.measure.node_estimate.estimator import DevicesDraw
from esnode.power.node.lifecycle.meter_history import keep_meter_history
from esnode.power.plan.draw_feedback import NodeDrawTracker

STOPPED_SECONDS = 100


def feed(tracker, second):
    devices_watts = 4000 if second % 40 < 20 else 1000
    meter = NodePower(
        power_watts=1500 + 1.3 * devices_watts + second % 3,
        source="dcmi",
        is_estimated=False,
        age_seconds=0.0,
    )
    devices = DevicesDraw(watts=devices_watts, range_watts=(1600, 5600))
    return tracker.meter.evaluate(meter, devices, names=("gpu",), highest_watts=9000, now=second)


async def run_agent(folder, boot_id, now, seconds=()):
    tracker = NodeDrawTracker()
    async with trio.open_nursery() as nursery:
        await nursery.start(keep_meter_history, tracker, folder, boot_id, now)
        while tracker.resumes_until_seconds > now and not tracker.meter.source:  # noqa: ASYNC110
            await trio.sleep(0.01)  # the replay runs in a thread
        for second in seconds:
            feed(tracker, second)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    return tracker


async def test_next_agent_estimates_as_if_it_had_never_stopped(tmp_path):
    first = await run_agent(tmp_path, "boot", 0, range(STOPPED_SECONDS))

    second = await run_agent(tmp_path, "boot", STOPPED_SECONDS + 3)

    assert second.meter.estimator.fit.slope == pytest.approx(1.3, abs=0.01)
    assert feed(second, STOPPED_SECONDS + 4) == feed(first, STOPPED_SECONDS + 4)


@pytest.mark.parametrize(
    ("boot_id", "now", "content"),
    [
        ("another boot", STOPPED_SECONDS + 3, None),
        ("boot", STOPPED_SECONDS + 30, None),
        ("boot", 5, None),
        ("boot", STOPPED_SECONDS + 3, b'{"format_version": 1, "data": {"readings": [[1]]}}'),
    ],
    ids=["reboot", "long stop", "earlier clock", "damaged file"],
)
async def test_readings_that_do_not_lead_up_to_the_start_are_ignored(
    tmp_path, boot_id, now, content
):
    await run_agent(tmp_path, "boot", 0, range(STOPPED_SECONDS))
    if content:
        (tmp_path / "meter-readings.json").write_bytes(content)

    tracker = await run_agent(tmp_path, boot_id, now)

    assert tracker.meter.estimator.fit.last is None
    assert tracker.resumes_until_seconds < now

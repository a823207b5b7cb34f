"""Carries what an agent has learned about its node's meter through a restart.

A new agent cannot tell which load a late meter describes, so it assumes the whole reserve until the
meter has caught up. Under a peak, that slows a busy node for up to a minute after each upgrade, and
after the restart that ends shadow mode. A stopping agent therefore leaves its last readings, and
the next one replays them. They are raw readings, so any release can use them.

After a crash, a reboot or a longer stop, or without the file, the agent starts cautiously.
"""

from math import inf
from pathlib import Path

import msgspec
import trio

from esnode.base.state_file import StateFile
from esnode.base.thread_pools import thread_pool
from esnode.model.readings.snapshot import NodePower
from esnode.power.measure.node_estimate.estimator import DevicesDraw
from esnode.power.measure.node_estimate.history import GAP_SECONDS_MAX
from esnode.power.measure.node_meter_check import MeterInput, NodeMeterCheck
from esnode.power.plan.draw_feedback import NodeDrawTracker

_FILE = "meter-readings.json"
_LOAD_SECONDS_MAX = 1.0
"""The cap waits for the file, so a busy thread pool must not delay it for longer."""
_SAVE_SECONDS_MAX = 2.0
"""A slow disk must not delay the stop."""


class _Reading(msgspec.Struct, array_like=True):
    """One tick. Times are on the clock of this boot."""

    at_seconds: float
    meter_watts: float
    meter_age_seconds: float
    devices_watts: float
    devices_age_seconds: float
    devices_range_watts: tuple[float, float] | None
    devices_limit_watts: float | None


class MeterHistory(msgspec.Struct, kw_only=True):
    """The last readings of one meter and one set of devices."""

    boot_id: str = ""
    source: str = ""
    interval_seconds: float | None = None
    devices: tuple[str, ...] = ()
    highest_watts: int = 0
    readings: list[_Reading] = []


def history_of(check: NodeMeterCheck, boot_id: str) -> MeterHistory:
    """Return the readings of the present meter and devices; none if the meter is distrusted."""
    if not check.recent or check.verdict.problem:
        return MeterHistory()
    last = check.recent[-1]
    return MeterHistory(
        boot_id=boot_id,
        source=last.meter.source,
        interval_seconds=last.meter.interval_seconds,
        devices=last.names,
        highest_watts=last.highest_watts,
        readings=[
            _Reading(
                now,
                meter.power_watts,
                meter.age_seconds,
                devices.watts,
                devices.age_seconds,
                devices.range_watts,
                None if devices.limit_watts == inf else devices.limit_watts,
            )
            for now, meter, devices, names, _ in check.recent
            if (meter.source, names) == (last.meter.source, last.names)
        ],
    )


def resume(tracker: NodeDrawTracker, history: MeterHistory, boot_id: str, now: float) -> bool:
    """Return whether the readings lead up to the present, and if so let the node keep its cap."""
    if not (history.readings and boot_id and history.boot_id == boot_id):
        return False
    last_seconds = history.readings[-1].at_seconds
    if not 0 <= now - last_seconds <= GAP_SECONDS_MAX:
        return False
    tracker.resumes_until_seconds = last_seconds + GAP_SECONDS_MAX
    return True


def replayed(history: MeterHistory) -> NodeMeterCheck:
    """Return a check that has seen these readings."""
    check = NodeMeterCheck()
    check.replay(_input_of(history, reading) for reading in history.readings)
    return check


def adopt(tracker: NodeDrawTracker, check: NodeMeterCheck) -> None:
    """Continue with `check`, after the readings that this agent has taken meanwhile."""
    taken = tracker.meter.recent
    if not taken or taken[0].now - check.recent[-1].now <= GAP_SECONDS_MAX:
        check.replay(taken)
        check.inherit(tracker.meter.held_values)
        tracker.meter = check


def _input_of(history: MeterHistory, reading: _Reading) -> MeterInput:
    meter = NodePower(
        power_watts=reading.meter_watts,
        source=history.source,
        is_estimated=False,
        age_seconds=reading.meter_age_seconds,
        interval_seconds=history.interval_seconds,
    )
    devices = DevicesDraw(
        watts=reading.devices_watts,
        age_seconds=reading.devices_age_seconds,
        range_watts=reading.devices_range_watts,
        limit_watts=inf if reading.devices_limit_watts is None else reading.devices_limit_watts,
    )
    return MeterInput(reading.at_seconds, meter, devices, history.devices, history.highest_watts)


async def keep_meter_history(
    tracker: NodeDrawTracker,
    folder: Path,
    boot_id: str,
    now: float,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Restore the last agent's readings, and save this agent's when it is cancelled."""
    file = StateFile(folder / _FILE, MeterHistory)
    is_resumed = False
    with trio.move_on_after(_LOAD_SECONDS_MAX):
        history = await file.load()
        is_resumed = resume(tracker, history, boot_id, now)
    task_status.started()  # the cap must not wait for the replay, which takes up to a second
    if is_resumed:
        adopt(
            tracker,
            await trio.to_thread.run_sync(
                replayed, history, abandon_on_cancel=True, limiter=thread_pool(__name__)
            ),
        )
    try:
        await trio.sleep_forever()
    finally:
        # A node without a budget may have no such folder, and has nothing to gain.
        with trio.move_on_after(_SAVE_SECONDS_MAX, shield=True):
            if await trio.to_thread.run_sync(
                folder.is_dir, abandon_on_cancel=True, limiter=thread_pool(__name__)
            ):
                await file.save(history_of(tracker.meter, boot_id))

"""To save CPU time, an idle agent processes its readings only when one has changed.

Its control loops run after each such update, and never in between.
"""

import pytest
import trio

from esnode.base.beat import AWAKE_SECONDS, Beat, next_snapshot, until_snapshot, wake_agent


async def count_rounds(times, seconds):
    while True:
        await next_snapshot(seconds)
        times.append(trio.current_time())


async def test_controller_runs_after_each_tick_and_never_between(autojump_clock, nursery):
    beat, every_tick, slower = Beat(), [], []
    beat.attach()
    async with trio.open_nursery() as tasks:
        tasks.start_soon(count_rounds, every_tick, 1)
        tasks.start_soon(count_rounds, slower, 2)
        for second in (1, 2, 3, 4, 9, 14):
            await trio.sleep_until(second)
            beat.end_tick()
        await trio.sleep(100)
        tasks.cancel_scope.cancel()

    assert every_tick == [1, 2, 3, 4, 9, 14]
    assert slower == [2, 4, 9, 14]


@pytest.mark.parametrize(("news", "is_resting"), [("readings", True), ("request", False)])
async def test_readings_cause_one_tick_and_a_request_ends_the_rest(
    autojump_clock, news, is_resting
):
    beat = Beat()
    beat.attach()
    await trio.sleep(AWAKE_SECONDS)
    beat.end_tick()
    assert beat.is_resting

    async with trio.open_nursery() as tasks:
        tasks.start_soon(beat.rest)
        await trio.sleep(2)
        (beat.note_readings if news == "readings" else wake_agent)()

    assert trio.current_time() == AWAKE_SECONDS + 2
    assert beat.is_resting is is_resting


async def test_component_outside_an_agent_has_a_timer(autojump_clock):
    with until_snapshot(2):
        await trio.sleep_forever()

    assert trio.current_time() == 2

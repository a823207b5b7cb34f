"""If one of the agent's control loops fails, it is reported and restarted with a backoff.

Only the failure of a critical loop ends the agent.
"""

import pytest
import trio

from esnode.agent.controller import Controller
from esnode.agent.supervisor import Supervisor


async def test_advisory_controller_restarts_with_backoff_and_recovers(autojump_clock, nursery):
    starts = []

    async def run():
        starts.append(trio.current_time())
        if len(starts) < 9:
            async with trio.open_nursery():
                raise KeyError("gpu")
        await trio.sleep_forever()

    supervisor = Supervisor(trio.current_time)
    await supervisor.start(nursery, "timeline", Controller(run=run, is_advisory=True))
    await trio.sleep(190)
    assert starts == [0, 1, 3, 7, 15, 31, 63, 123, 183]
    assert supervisor.failing() == {"timeline": "KeyError: 'gpu'"}

    await trio.sleep(60)
    assert supervisor.failing() == {}
    assert supervisor.failures_total == {"timeline": 8}


async def test_failure_during_startup_does_not_block_later_controllers(autojump_clock, nursery):
    async def run(task_status):
        raise OSError("no disk")

    supervisor = Supervisor(trio.current_time)
    controller = Controller(run=run, is_advisory=True, reports_started=True)
    await supervisor.start(nursery, "policy", controller)
    assert trio.current_time() == 0
    assert supervisor.failing() == {"policy": "OSError: no disk"}


async def test_observe_failure_propagates_only_from_a_critical_controller():
    def observe(snapshot):
        raise ValueError("bad reading")

    supervisor, run = Supervisor(trio.current_time), trio.sleep_forever
    supervisor.observe("aiops", Controller(run=run, observe=observe, is_advisory=True), None)
    with pytest.raises(ValueError, match="bad reading"):
        supervisor.observe("power", Controller(run=run, observe=observe), None)
    assert list(supervisor.failing()) == ["aiops"]

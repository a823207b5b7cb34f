"""On a node without a budget, an idle agent rereads the GPU limits only after its metrics show a
change.
"""

from math import inf
from types import SimpleNamespace

import trio

from esnode.base.beat import AWAKE_SECONDS, Beat
from esnode.power.node.lifecycle.discovery import DeviceDiscovery
from tests.support.builders.samples import bare_gpu


class CountingWriter:
    devices = SimpleNamespace(in_force_watts=1000)
    is_any_missing = False
    poll_count = 0

    async def poll(self):
        self.poll_count += 1


async def test_resting_agent_polls_limits_only_after_telemetry_shows_a_change(
    tmp_path, autojump_clock
):
    beat, writer = Beat(), CountingWriter()
    beat.attach()
    deps = SimpleNamespace(
        clock=trio.current_time,
        ledger_store=SimpleNamespace(folder=tmp_path),
        rack_state=SimpleNamespace(domain_configs={}),
    )
    discovery = DeviceDiscovery(deps, writer, print)

    async def polls_in_three_rounds(limit_watts):
        gpu = SimpleNamespace(is_up=True, reading=bare_gpu(power_limit_enforced_watts=limit_watts))
        before = writer.poll_count
        for _ in range(3):
            discovery.observe(SimpleNamespace(gpus=[gpu]))
            beat.end_tick()
            await trio.sleep(5)
        return writer.poll_count - before

    async with trio.open_nursery() as tasks:
        tasks.start_soon(discovery.run, inf, 5, lambda: False)
        await trio.sleep(AWAKE_SECONDS)
        assert [await polls_in_three_rounds(watts) for watts in (700, 700, 500)] == [1, 0, 1]
        beat.wake()
        assert await polls_in_three_rounds(500) == 3
        tasks.cancel_scope.cancel()

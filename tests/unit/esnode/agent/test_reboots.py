"""A node that keeps rebooting raises a health condition."""

import pytest
import trio

from esnode.agent.reboots import STEADY_SECONDS, RebootMonitor
from esnode.control.polling import wait_for


class Node:
    def __init__(self, folder):
        self.folder = folder
        self.unix_seconds = 0.0

    async def start_agent(self, boot_id):
        monitor = RebootMonitor(self.folder, lambda: boot_id, lambda: self.unix_seconds)
        path = self.folder / "boots.json"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(monitor.run)
            await wait_for(lambda: monitor._boots and path.exists(), 60)
            await wait_for(lambda: f'"{boot_id}"' in path.read_text(), 60)
            nursery.cancel_scope.cancel()
        return monitor


@pytest.mark.parametrize(
    ("boot_ids", "minutes", "later_seconds", "messages"),
    [
        ("wxyz", (0, 5, 10, 15), 0, ["The node has rebooted 3 times within 10 min"]),
        ("wxyz", (0, 5, 10, 15), STEADY_SECONDS, []),
        ("wxyz", (0, 5, 100, 105), 0, []),
        ("wwww", (0, 5, 10, 15), 0, []),
    ],
)
async def test_three_reboots_in_a_row(tmp_path, boot_ids, minutes, later_seconds, messages):
    node = Node(tmp_path)
    for boot_id, minute in zip(boot_ids, minutes, strict=True):
        node.unix_seconds = minute * 60.0
        monitor = await node.start_agent(boot_id)
    node.unix_seconds += later_seconds

    assert [condition.message for condition in monitor.conditions()] == messages

"""Regenerates the console's screenshot from three real agents: `python docs/screenshot.py`."""

import asyncio
import tempfile
from pathlib import Path

from esnode.cli.demo.cluster import DemoCluster, running_demo
from esnode.cli.demo.load import SCENES, apply_load
from esnode.cli.demo.power import DemoRacks
from esnode.client import url_endpoint
from esnode.console.app import Console
from esnode.console.backend import Backend
from esnode.console.launch import svg_of
from esnode.runtime.state_dir import announced_address

LOADS = ((3, 0, 1), (3, 1, 0), (1, 3, 0), (0, 1, 3))
"""The load scene of each node, step by step."""
STEP_SECONDS = 12


async def capture(demo: DemoCluster) -> str:
    """Move the load across the rack while the power screen is open."""
    first = demo.machines[0]
    endpoint = url_endpoint(announced_address(first.folder))
    backend = Backend(locate=lambda: endpoint, control=first.endpoint, read_machine=dict)
    app = Console(backend, screen="power", interval_seconds=1)
    async with app.run_test(size=(140, 42)):
        for scenes in LOADS:
            for machine, scene in zip(demo.machines, scenes, strict=True):
                apply_load(machine.folder, SCENES[scene][1])
            await asyncio.sleep(STEP_SECONDS)
        return svg_of(app)


if __name__ == "__main__":
    folder = Path(tempfile.mkdtemp(prefix="esnode-demo-"))
    with running_demo(folder, nodes=3, racks=1, hardware="h100x2", tell=print) as cluster:
        cluster.settled()
        DemoRacks(cluster, None).found(print)
        Path(__file__).with_name("console.svg").write_text(asyncio.run(capture(cluster)), "utf-8")

"""Regenerates the console's screenshot from the demo: `python docs/_tools/screenshot.py`."""

import asyncio
import tempfile
from pathlib import Path

from esnode.base.clock import monotonic_seconds
from esnode.base.state_dir import announced_address
from esnode.cli.demo.cluster import DemoCluster, running_demo
from esnode.cli.demo.tour import Tour
from esnode.client import url_endpoint
from esnode.views.console.app import Console
from esnode.views.console.backend import Backend
from esnode.views.console.launch import svg_of

SIZE = (136, 38)


async def capture(demo: DemoCluster, tour: Tour) -> str:
    """Return the power screen at the end of the demo, when power has followed the job."""
    first = demo.machines[0]
    endpoint = url_endpoint(announced_address(first.folder))
    backend = Backend(locate=lambda: endpoint, control=first.endpoint, read_machine=dict)
    app = Console(backend, screen="power", interval_seconds=1)
    async with app.run_test(size=SIZE):
        await asyncio.to_thread(tour.run, None)
        return svg_of(app)


def main() -> None:
    """Run the demo, and write the image beside this file."""
    folder = Path(tempfile.mkdtemp(prefix="esnode-demo-"))
    with running_demo(folder, nodes=3, racks=1, hardware="h100x2", show_progress=print) as demo:
        tour = Tour(demo, folder, monotonic_seconds())
        tour.create_budget()
        image = asyncio.run(capture(demo, tour))
    (Path(__file__).parents[1] / "console.svg").write_text(image, "utf-8")


if __name__ == "__main__":
    main()

"""Regenerates the pictures of the console and the web view from the demo.

Run `python -m docs._tools.screenshot` in the source's root. It needs Chromium and its driver.
"""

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
from tests.support.harness.views.browser import running_browser

MANUAL = Path(__file__).parents[1]
SIZE = (136, 38)


async def capture(demo: DemoCluster, tour: Tour) -> str:
    """Return the power screen at the end of the demo, when power has followed the job."""
    first = demo.machines[0]
    endpoint = url_endpoint(url_of(demo))
    backend = Backend(locate=lambda: endpoint, control=first.endpoint, read_machine=dict)
    app = Console(backend, screen="power", interval_seconds=1)
    async with app.run_test(size=SIZE):
        await asyncio.to_thread(tour.run, None)
        return svg_of(app)


def capture_web_view(demo: DemoCluster, folder: Path) -> bytes:
    """Return the overview as a PNG."""
    with running_browser(folder / "browser") as browser:
        browser.emulate(width=1220, height=600)
        browser.open(url_of(demo))
        return browser.screenshot()


def url_of(demo: DemoCluster) -> str:
    """Return the address of the first agent."""
    return announced_address(demo.machines[0].folder)


def main() -> None:
    """Run the demo, and write the images into the manual."""
    folder = Path(tempfile.mkdtemp(prefix="esnode-demo-"))
    with running_demo(folder, nodes=3, racks=1, hardware="h100x2", show_progress=print) as demo:
        tour = Tour(demo, folder, monotonic_seconds())
        tour.create_budget()
        image = asyncio.run(capture(demo, tour))
        web_view = capture_web_view(demo, folder)
    (MANUAL / "console.svg").write_text(image, "utf-8")
    (MANUAL / "images/web.png").write_bytes(web_view)


if __name__ == "__main__":
    main()

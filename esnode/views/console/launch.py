"""Runs the console on a terminal, or renders one screen without a terminal."""

import asyncio
import gc
import re
import signal

from cluster.base import system
from esnode.views.console.app import Console


def run_interactive(app: Console, *, has_mouse: bool) -> int:
    """Run until the user quits or a signal arrives, restore the terminal and return the status."""

    async def run() -> None:
        # Windows' event loop has no signal handlers; Textual reads Ctrl-C as a key.
        if not system.IS_WINDOWS:
            for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
                asyncio.get_running_loop().add_signal_handler(number, app.exit, None, 128 + number)
        await app.run_async(mouse=has_mouse)

    gc.freeze()
    asyncio.run(run())
    return app.return_code or 0


def render_once(app: Console, size: tuple[int, int], *, as_svg: bool) -> str:
    """Wait for the screen's data, and return it as text or as an image."""

    async def run() -> str:
        async with app.run_test(size=size) as pilot:
            while not app.poller.is_loaded:
                await pilot.pause(0.05)
            return svg_of(app) if as_svg else app.plain_text()

    return asyncio.run(run())


def svg_of(app: Console) -> str:
    """Return a screenshot that loads no fonts from the network."""
    image = re.sub(r"@font-face \{.*?\}", "", app.export_screenshot(simplify=True), flags=re.DOTALL)
    # For viewers that trim spaces and ignore `textLength`: this size makes a glyph one cell wide.
    image = image.replace("<svg ", '<svg xml:space="preserve" ', 1)
    image = image.replace("font-size: 20px", "font-size: 20.26px")
    return image.replace("Fira Code", "DejaVu Sans Mono, Menlo, Consolas")

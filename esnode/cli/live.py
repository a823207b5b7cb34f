"""A screen that is redrawn in place, for live and watch views."""

import json
import shutil
import signal
import sys
from collections.abc import Sequence

from esnode.base.log import LossyStream
from esnode.cli.status import render
from esnode.views.text.text import wrapped


class Screen:
    """Redraws in place on a terminal; otherwise prints only the first complete screen."""

    def __init__(self, *, is_colored: bool) -> None:
        self._is_colored = is_colored
        self._is_terminal = sys.stdout.isatty()
        self._is_drawn = False
        self._out = LossyStream(sys.stdout)  # a blocked terminal must not block the agent

    def show(self, addresses: Sequence[str], status: bytes) -> None:
        """Draw one status document of the agent that listens on `addresses`."""
        document = json.loads(status)
        if not self._is_terminal and document["cpu_util_percent"] is None:
            return  # rates need two samples
        where = ", ".join(f"{address}/metrics" for address in addresses)
        head = f"esnode agent   {where}   Ctrl-C to exit"
        self.draw(head, render(document, is_colored=self._is_colored))

    def draw(self, head: str, screen: str) -> None:
        """Draw a screen below a heading."""
        if self._is_terminal:
            if not self._is_drawn:
                # Clear the whole terminal once.
                self._out.write("\x1b[2J")
            # Home, clear to the end of each line and of the screen: no flicker.
            text = at_size(f"{head}\n\n{screen}", *shutil.get_terminal_size())
            text = text.replace("\n", "\x1b[K\n")
            self._out.write(f"\x1b[H{text}\x1b[K\n\x1b[J")
            if self._out.is_gone:  # the agent treats the hang-up's SIGHUP as a reload
                signal.raise_signal(signal.SIGTERM)
        elif not self._is_drawn:
            self._out.write(f"{head}\n\n{screen}\n\n")
        self._is_drawn = True


def at_size(text: str, columns: int, rows: int) -> str:
    """Wrap and truncate text to the terminal size, so that the top stays visible."""
    lines = wrapped(text, max(40, columns)).splitlines()
    free_rows = max(4, rows - 1)
    if len(lines) > free_rows:
        lines[free_rows - 1 :] = [f"(and {len(lines) - free_rows + 1} lines more)"]
    return "\n".join(lines)

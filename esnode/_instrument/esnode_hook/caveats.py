"""Logs why a training's next resume may be approximate, in as few lines as possible.

A caveat is no loss: the training continues at its step, and often ends with identical results. So
the caveats share one line that is no warning. Only a caveat that arises later adds another line.
"""

from __future__ import annotations

from .evidence import listed
from .messages import log

_LINES_MAX = 3


class Caveats:
    """The caveats about one training call."""

    def __init__(self) -> None:
        self._known: set[str] = set()
        self._unlogged: list[str] = []
        self._lines_count = 0

    def add(self, reason: str) -> None:
        """Note a reason for the next line, unless it is known."""
        if reason not in self._known:
            self._known.add(reason)
            self._unlogged.append(reason)

    def add_state(self, paths: list[str]) -> str:
        """Note state that a resume may lose, and return the reason that names all of it."""
        if new := [path for path in paths if path not in self._known]:
            self._known.update(new)
            self.add(_about_state(new))
        return _about_state(paths)

    def log_new(self) -> None:
        """Log the reasons that no earlier line has given."""
        reasons, self._unlogged = self._unlogged, []
        if reasons and self._lines_count < _LINES_MAX:
            self._lines_count += 1
            log(
                "note: after a stop, this training would resume approximately. Act only if you "
                f"need identical results: {'; '.join(reasons)}"
            )


def _about_state(paths: list[str]) -> str:
    return f"the hook cannot restore or check {listed(paths)}"

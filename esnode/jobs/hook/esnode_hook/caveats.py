"""Logs why a training's next resume may be approximate, in as few lines as possible.

Nothing is lost before a stop, and most jobs are never stopped. So the caveats share one line that
is no warning. Only a caveat that arises later adds another line.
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

    def add_state(self, paths: list[str], too_large: list[str]) -> str:
        """Note state that a resume may lose, and return the reason that names all of it."""
        if new := [path for path in paths if path not in self._known]:
            self._known.update(new)
            self.add(_about_state(new, too_large))
        return _about_state(paths, too_large)

    def log_new(self) -> None:
        """Log the reasons that no earlier line has given."""
        reasons, self._unlogged = self._unlogged, []
        if reasons and self._lines_count < _LINES_MAX:
            self._lines_count += 1
            log(
                "note: after a stop, this training would resume approximately, and its results "
                f"may differ: {'; '.join(reasons)}"
            )


def _about_state(paths: list[str], too_large: list[str]) -> str:
    large = [path for path in paths if path in too_large]
    others = [path for path in paths if path not in too_large]
    reasons = [f"the hook's size limit leaves out {listed(large)}"] if large else []
    reasons += [f"the hook cannot restore or check {listed(others)}"] if others else []
    return "; ".join(reasons)

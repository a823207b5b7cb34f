"""Remembers the period of each block of a log's lines, so that a later pass can skip most."""

from array import array
from collections.abc import Callable, Iterator
from itertools import chain, repeat

_BLOCK_LINES = 16

IsWanted = Callable[[int, int], bool]
"""Whether any time from the first to the last is needed. Both are Unix milliseconds."""


class LineIndex:
    """Takes one byte for each line. The times may be in any order."""

    def __init__(self) -> None:
        self._first_ms = array("q")
        self._last_ms = array("q")
        self._line_count = 0

    def add(self, line: int, at_ms: int) -> None:
        """Record the time of a line. Lines count from 0, and must ascend."""
        while line >= self._line_count:
            self._line_count += _BLOCK_LINES
            self._first_ms.append(at_ms)
            self._last_ms.append(at_ms)
        if at_ms > self._last_ms[-1]:
            self._last_ms[-1] = at_ms
        elif at_ms < self._first_ms[-1]:
            self._first_ms[-1] = at_ms

    def selectors(self, is_wanted: IsWanted) -> Iterator[bool]:
        """Say for each line whether its block is needed."""
        blocks = map(is_wanted, self._first_ms, self._last_ms, strict=False)
        return chain.from_iterable(repeat(is_needed, _BLOCK_LINES) for is_needed in blocks)

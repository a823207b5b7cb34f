"""Counts the steps that a regular expression takes, and finds the texts on which it takes most.

`re` has no step counter, and a time would depend on the machine. So this module runs a pattern's
parse tree with the same backtracking, and leaves single characters and anchors to `re`.
"""

import math
import random
import re
from collections.abc import Iterator
from re import _compiler, _parser
from re import _constants as op
from typing import NamedTuple

_CHARACTERS = (op.LITERAL, op.NOT_LITERAL, op.ANY, op.IN)
_REPEATS = (op.MAX_REPEAT, op.MIN_REPEAT, op.POSSESSIVE_REPEAT)
_COMMON_CHARACTERS = "  aa1\n-_=./,"
_MISMATCH = "\0\n\0"
"""Hardly any pattern accepts this end, not even `.*` or `\\S*`."""


class _TooManySteps(Exception):
    pass


class Attack(NamedTuple):
    """A text that grows by repeating its middle."""

    start: str
    middle: str

    def text(self, count: int) -> str:
        return self.start + self.middle * count + _MISMATCH


class CountedPattern:
    """A pattern, and how it is applied: `match`, `fullmatch`, or `search` for all other methods."""

    def __init__(self, pattern: re.Pattern, method: str) -> None:
        source = pattern.pattern
        source = source.decode("latin-1") if isinstance(source, bytes) else source
        self._tree = _parser.parse(source, pattern.flags)
        self._method = method
        self._alphabet = sorted({*source, *_COMMON_CHARACTERS})
        self._atoms: dict[int, re.Pattern] = {}
        self._preferred = ""
        self._text = ""
        self._steps = 0

    def run(self, text: str) -> tuple[list[tuple[int, int]], float]:
        """Return the spans of the matches, and the steps; infinity if far beyond quadratic."""
        self._text, self._steps = text, 0
        spans = []
        start = 0
        try:
            while start <= (len(text) if self._method == "search" else 0):
                ends = self._sequence(self._tree.data, 0, start)
                if self._method == "fullmatch":
                    ends = (end for end in ends if end == len(text))
                if (end := next(ends, None)) is not None:
                    spans.append((start, end))
                start = max(start + 1, end or 0)
        except _TooManySteps:
            return spans, math.inf
        return spans, self._steps

    def degree(self, attack: Attack, count: int) -> float:
        """Return 1 if the steps grow as the text does, 2 if with its square, and so on."""
        steps = []
        for times in 1, 2, 4:
            steps.append(self.run(attack.text(count * times))[1])
            if steps[-1] == math.inf:
                return math.inf
        small, medium, large = steps
        # Differences leave out the steps that the start and the end take.
        return math.log2((large - medium) / (medium - small)) if large > medium > small else 0.0

    def attacks(self, chance: random.Random) -> Iterator[Attack]:
        """Yield texts that reach each unbounded repeat, go round it, and then fail to match."""
        for repeat in _unbounded_repeats(self._tree.data):
            # Patterns are slow on a character that several of their parts accept.
            self._preferred = chance.choice(_COMMON_CHARACTERS)
            start = self._example(self._tree.data, chance, until=repeat)
            middle = "".join(self._example(repeat[2], chance) for _ in range(chance.randint(1, 2)))
            yield Attack(start, middle)
            yield Attack("", start + middle)

    def _sequence(self, items, index: int, position: int) -> Iterator[int]:
        """Yield each position at which the items from `index` on can end, in the order of `re`."""
        if index == len(items):
            yield position
        else:
            for end in self._item(items[index], position):
                yield from self._sequence(items, index + 1, end)

    def _item(self, item, position: int) -> Iterator[int]:
        self._steps += 1
        if self._steps > 10 * (len(self._text) + 30) ** 2:
            raise _TooManySteps
        kind, value = item
        if kind is op.BRANCH:
            for branch in value[1]:
                yield from self._sequence(branch, 0, position)
        elif kind is op.SUBPATTERN:
            yield from self._sequence(value[3], 0, position)
        elif kind is op.ATOMIC_GROUP:
            yield from _first(self._sequence(value, 0, position))
        elif kind is op.POSSESSIVE_REPEAT:
            yield from _first(self._repeat(value, position, is_lazy=False))
        elif kind in _REPEATS:
            yield from self._repeat(value, position, is_lazy=kind is op.MIN_REPEAT)
        elif kind in (op.ASSERT, op.ASSERT_NOT) and value[0] == 1:
            if bool(_first(self._sequence(value[1], 0, position))) == (kind is op.ASSERT):
                yield position
        elif kind is op.GROUPREF:  # groups are not recorded, so it stands for one character
            if position < len(self._text):
                yield position + 1
        elif match := self._atom(item).match(self._text, position):
            yield match.end()

    def _repeat(self, repeat, start: int, *, is_lazy: bool) -> Iterator[int]:
        least, most, body = repeat
        # A position, and its untried ends, for each round so far. Recursion would be too deep.
        rounds: list[tuple[int, Iterator[int]]] = []
        position: int | None = start
        while position is not None or rounds:
            if position is not None:
                if is_lazy and len(rounds) >= least:
                    yield position
                is_stuck = len(rounds) > least and rounds[-1][0] == position
                is_last = is_stuck or len(rounds) == most
                rounds.append(
                    (position, iter(()) if is_last else self._sequence(body, 0, position))
                )
            if (position := next(rounds[-1][1], None)) is None:
                end, _ = rounds.pop()
                if not is_lazy and len(rounds) >= least:
                    yield end

    def _atom(self, item) -> re.Pattern:
        if id(item) not in self._atoms:
            self._atoms[id(item)] = _compiler.compile(_parser.SubPattern(self._tree.state, [item]))
        return self._atoms[id(item)]

    def _example(self, items, chance: random.Random, until=None) -> str:
        """Return a text that the items would match, or its part before the repeat `until`."""
        text = ""
        for item in items:
            kind, value = item
            if until is not None and value is until:
                break
            parts = _parts(item)
            if holding := [part for part in parts if _holds(part, until)]:
                return text + self._example(holding[0], chance, until)
            if kind in _CHARACTERS and self._atom(item).match(self._preferred):
                text += self._preferred
            elif kind in _CHARACTERS:
                text += chance.choice([*filter(self._atom(item).match, self._alphabet)] or ["?"])
            elif parts and kind not in (op.ASSERT, op.ASSERT_NOT):
                count = min(value[0] + chance.randint(0, 1), value[1]) if kind in _REPEATS else 1
                text += "".join(self._example(chance.choice(parts), chance) for _ in range(count))
        return text


def _first(ends: Iterator[int]) -> list[int]:
    return [] if (end := next(ends, None)) is None else [end]


def _parts(item) -> list:
    """Return the sequences that an item contains."""
    kind, value = item
    if kind is op.BRANCH:
        return value[1]
    if kind is op.ATOMIC_GROUP:
        return [value]
    return [value[-1]] if kind in (*_REPEATS, op.SUBPATTERN, op.ASSERT, op.ASSERT_NOT) else []


def _unbounded_repeats(items) -> Iterator[tuple]:
    for item in items:
        if item[0] in _REPEATS and item[1][1] is op.MAXREPEAT:
            yield item[1]
        for part in _parts(item):
            yield from _unbounded_repeats(part)


def _holds(items, repeat) -> bool:
    return repeat is not None and any(one is repeat for one in _unbounded_repeats(items))

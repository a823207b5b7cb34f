"""Patterns for job names: shell wildcards, and ranges of numbers as in ``lr-[10-20]``. No I/O.

Brackets hold numbers only if they have a separator, and a number of several digits. Otherwise they
are a set of characters, so ``lr-[12]`` and ``lr-[0-9]*`` mean what they do in a shell. A mistyped
range, such as ``lr-[10..20]`` or ``lr-[10;20]``, matches nothing: as a set it would select runs 1
and 2.
"""

import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import NamedTuple

_SEPARATOR = r"(?:[,-]|\.\.)"
"""Only `,` and `-` are valid. The dots come from a shell's ranges."""
_LIKE_NUMBERS = rf"(?=[^][]*{_SEPARATOR})(?=[^][]*[0-9]{{2}})!?(?:[0-9]|{_SEPARATOR})+"
_NOT_IN_A_NAME = r"!?+[a-z0-9._,-]*+[^][]+"
"""A set with a character that no name has. `[1,2]` means the same as a set and as a list."""
_NUMBERS = re.compile(rf"\[({_LIKE_NUMBERS}|{_NOT_IN_A_NAME})\]")
_RANGE = re.compile(r"([0-9]{1,9})(?:-([0-9]{1,9}))?")
_DIGITS = re.compile("[0-9]{1,9}")


class _Range(NamedTuple):
    first: int
    last: int
    width: int
    """Shorter numbers have leading zeros, as in a list of nodes."""


def is_pattern(text: str) -> bool:
    """Whether a text has wildcards or ranges."""
    return any(character in text for character in "*?[")


def has_mistyped_range(pattern: str) -> bool:
    """Whether a pattern has brackets that are neither a list of ranges nor a valid set."""
    return not all(_parse(pattern)[1])


def matches_name(pattern: str, name: str) -> bool:
    """Whether a name or a pattern, in any case, stands for a job's name.

    A range takes a whole number of the name, so ``lr-[10-20]*`` does not match ``lr-105``.
    """
    texts, numbers = _parse(pattern)
    starts = {0}
    for text, ranges, following in zip(texts, numbers, texts[1:], strict=False):
        starts = {
            end
            for start in starts
            for begin, end in _numbers_in(name, start, ranges)
            if fnmatchcase(name[start:begin], text)
            and _is_edge(name[start:begin][-1:], text[-1:])
            and _is_edge(name[end : end + 1], following[:1])
        }
    return any(fnmatchcase(name[start:], texts[-1]) for start in starts)


def _is_edge(in_name: str, in_pattern: str) -> bool:
    """A digit may touch a range's number only if the pattern spells it, as in ``run1[00-20]``."""
    return not in_name.isdigit() or in_pattern.isdigit()


def _numbers_in(name: str, start: int, ranges: tuple[_Range, ...]) -> Iterator[tuple[int, int]]:
    """Yield each span of digits that is in one of the ranges."""
    for begin, end, number in _spans_of_digits(name):
        for first, last, width in ranges if begin >= start else ():
            if first <= number <= last and name[begin:end] == str(number).zfill(width):
                yield begin, end
                break


@lru_cache(maxsize=16)
def _spans_of_digits(name: str) -> tuple[tuple[int, int, int], ...]:
    """Return each span with its number. Cached, because a name meets all patterns in turn."""
    runs = filter(None, (_DIGITS.match(name, begin) for begin in range(len(name))))
    return tuple(
        (run.start(), end, int(name[run.start() : end]))
        for run in runs
        for end in range(run.start() + 1, run.end() + 1)
    )


@lru_cache(maxsize=4096)
def _parse(pattern: str) -> tuple[tuple[str, ...], tuple[tuple[_Range, ...], ...]]:
    """Return the texts around the bracketed numbers, and those numbers."""
    parts = _NUMBERS.split(pattern.lower())
    return tuple(parts[::2]), tuple(map(_ranges_in, parts[1::2]))


def _ranges_in(listed: str) -> tuple[_Range, ...]:
    """Return no range if any is invalid."""
    ranges = []
    for text in listed.split(","):
        found = _RANGE.fullmatch(text)
        if found is None or int(found[1]) > int(found[2] or found[1]):
            return ()
        ranges.append(_Range(int(found[1]), int(found[2] or found[1]), len(found[1])))
    return tuple(ranges)

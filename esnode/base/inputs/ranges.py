"""Lists of names in Slurm's notation, such as ``gpu-[01-16,20],login``."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice, product
from typing import NamedTuple

from cluster.base.errors import Malformed

NAMES_MAX = 100_000
_CHOICES_MAX = 8
_RANGE = re.compile(r"([0-9]{1,9})(?:-([0-9]{1,9}))?")

_Frame = tuple[str, str | None]
"""The text before and after one number in a name. The latter is None if there is no number."""


class _Split(NamedTuple):
    """A name, taken apart at one of its numbers."""

    frame: _Frame
    digits: str


def expand_names(texts: Iterable[str]) -> list[str]:
    """Split at commas and expand the ranges, or raise `Malformed`."""
    names: list[str] = []
    for text in texts:
        # Split at the commas that are outside brackets.
        for pattern in re.findall(r",((?:\[[^][]*\]|[^,])*)", f",{text}"):
            expanded = [""]
            # The split alternates between literal text and the ranges between brackets.
            for position, part in enumerate(re.split(r"\[([^][]*)\]", pattern)):
                if "[" in part or "]" in part:
                    raise _invalid(pattern)
                endings = islice(_numbers(part, pattern), NAMES_MAX + 1) if position % 2 else [part]
                expanded = list(islice(map("".join, product(expanded, endings)), NAMES_MAX + 1))
                if len(names) + len(expanded) > NAMES_MAX:
                    raise Malformed(f"{text[:60]!r} lists more than {NAMES_MAX:,} names")
            names += expanded
    return names


def _numbers(ranges: str, pattern: str) -> Iterator[str]:
    for text in ranges.split(","):
        match = _RANGE.fullmatch(text.strip())
        if not match:
            raise _invalid(pattern)
        first = int(match[1])
        last = int(match[2] or first)
        if first > last:
            raise _invalid(pattern)
        yield from (str(number).zfill(len(match[1])) for number in range(first, last + 1))


def _invalid(pattern: str) -> Malformed:
    return Malformed(f"{pattern[:60]!r} has an invalid range; write it like 'gpu-[01-16,20]'")


def choices_text(names: Iterable[str]) -> str:
    """List the valid choices in an error: a few names one by one, and many as ranges."""
    listed = list(names)
    return range_list(listed) if len(listed) > _CHOICES_MAX else ", ".join(listed) or "none"


def range_list(names: Iterable[str], runs_max: int = 8) -> str:
    """Write names as ranges. Those beyond `runs_max` runs of consecutive numbers are counted."""
    splits_by_name = {name: _splits(name) for name in names}
    frame_counts = Counter(split.frame for splits in splits_by_name.values() for split in splits)
    numbers_by_frame: dict[_Frame, list[str]] = {}
    for name, splits in splits_by_name.items():
        # Vary the number that the most names differ in; on a tie, the last number.
        best = max(
            reversed(splits),
            key=lambda split: frame_counts[split.frame],
            default=_Split((name, None), ""),
        )
        numbers_by_frame.setdefault(best.frame, []).append(best.digits)

    # Write each frame, the text around the number, with its runs. `runs_max` is shared by all.
    parts = []
    unlisted_count = len(splits_by_name)
    for (before, after), numbers in numbers_by_frame.items():
        if runs := list(islice(_runs(numbers), runs_max)):
            count = sum(map(len, runs))
            text = ",".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else run[0] for run in runs)
            if count > 1:
                text = f"[{text}]"
            parts.append(before + text + (after or ""))
            runs_max -= len(runs)
            unlisted_count -= count
    more = f" and {unlisted_count:,} more" if unlisted_count else ""
    return ",".join(parts) + more


def _splits(name: str) -> list[_Split]:
    return [
        _Split((name[: number.start()], name[number.end() :]), number[0])
        for number in re.finditer("[0-9]{1,9}", name)
    ]


def _runs(numbers: list[str]) -> Iterator[list[str]]:
    """Yield the runs of consecutive numbers that have the same zero padding."""
    first, *others = sorted(numbers, key=lambda number: (len(number), number))
    run = [first]
    for number in others:
        if number == str(int(run[-1]) + 1).zfill(len(run[0])):
            run.append(number)
        else:
            yield run
            run = [number]
    yield run

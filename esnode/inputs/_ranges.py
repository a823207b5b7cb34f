"""Lists of names in Slurm's notation, such as ``gpu-[01-16,20],login``."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice, product

from cluster.base.errors import Malformed

NAMES_MAX = 100_000
_RANGE = re.compile(r"([0-9]{1,9})(?:-([0-9]{1,9}))?")


def expand_names(texts: Iterable[str]) -> list[str]:
    """Split at commas and expand the ranges, or raise `Malformed`."""
    names: list[str] = []
    for text in texts:
        for pattern in re.findall(r",((?:\[[^][]*\]|[^,])*)", f",{text}"):
            found = [""]
            for at, part in enumerate(re.split(r"\[([^][]*)\]", pattern)):
                if "[" in part or "]" in part:
                    raise _invalid(pattern)
                endings = islice(_numbers(part, pattern), NAMES_MAX + 1) if at % 2 else [part]
                found = list(islice(map("".join, product(found, endings)), NAMES_MAX + 1))
                if len(names) + len(found) > NAMES_MAX:
                    raise Malformed(f"{text[:60]!r} lists more than {NAMES_MAX:,} names")
            names += found
    return names


def _numbers(ranges: str, pattern: str) -> Iterator[str]:
    for text in ranges.split(","):
        match = _RANGE.fullmatch(text.strip())
        if not match or (first := int(match[1])) > (last := int(match[2] or first)):
            raise _invalid(pattern)
        yield from (str(number).zfill(len(match[1])) for number in range(first, last + 1))


def _invalid(pattern: str) -> Malformed:
    return Malformed(f"{pattern[:60]!r} has an invalid range; write it like 'gpu-[01-16,20]'")


def range_list(names: Iterable[str], runs_max: int = 8) -> str:
    """Write names as ranges. Those beyond `runs_max` runs of consecutive numbers are counted."""
    splits = {
        name: [
            ((name[: m.start()], name[m.end() :]), m[0]) for m in re.finditer("[0-9]{1,9}", name)
        ]
        for name in names
    }
    shared = Counter(frame for some in splits.values() for frame, _ in some)
    groups: dict[tuple[str, str | None], list[str]] = {}
    for name, some in splits.items():  # vary the number that the most names differ in
        frame, digits = max(some[::-1], key=lambda one: shared[one[0]], default=((name, None), ""))
        groups.setdefault(frame, []).append(digits)
    parts = []
    left = len(splits)
    for (before, after), numbers in groups.items():
        if runs := list(islice(_runs(numbers), runs_max)):
            count = sum(map(len, runs))
            text = ",".join(f"{run[0]}-{run[-1]}" if run[1:] else run[0] for run in runs)
            parts.append(before + (f"[{text}]" if count > 1 else text) + (after or ""))
            runs_max = runs_max - len(runs)
            left = left - count
    return ",".join(parts) + f" and {left:,} more" * bool(left)


def _runs(numbers: list[str]) -> Iterator[list[str]]:
    run, *rest = ([one] for one in sorted(numbers, key=lambda one: (len(one), one)))
    for one in rest:
        if one[0] == str(int(run[-1]) + 1).zfill(len(run[0])):
            run += one
        else:
            yield run
            run = one
    yield run

"""A sample of a GPU's recorded steps that still knows the whole record.

A prediction replays only a sample of a long record. The delay of a raise depends on the step before
each sampled one, and the highest minute on steps that the sample leaves out.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple


class Record[Step](NamedTuple):
    """All recorded steps, and the positions of those that are replayed."""

    steps: Sequence[Step]
    positions: Sequence[int]


class _Sample[Step](list[Step]):
    def __init__(self, steps: Iterable[Step], record: Record[Step]) -> None:
        super().__init__(steps)
        self.record = record


def thinned_steps[Step](steps: Sequence[Step], count: int) -> Sequence[Step]:
    """Return at most `count` evenly spaced steps."""
    if len(steps) <= count:
        return steps
    whole = record_of(steps).steps
    positions = [index * (len(whole) - 1) // (count - 1) for index in range(count)]
    return _Sample((whole[position] for position in positions), Record(whole, positions))


def record_of[Step](steps: Sequence[Step]) -> Record[Step]:
    """Return the record from which `thinned_steps` took these steps, or else the steps alone."""
    return steps.record if isinstance(steps, _Sample) else Record(steps, range(len(steps)))

"""Sums that never pass a part off as the whole."""

from collections.abc import Iterable


def sum_if_complete[Number: (int, float)](values: Iterable[Number | None]) -> Number | None:
    """Return the sum, or None if there are no values or any is unknown."""
    listed = list(values)
    known = [value for value in listed if value is not None]
    return sum(known) if known and len(known) == len(listed) else None

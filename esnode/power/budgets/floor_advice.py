"""Chooses the floor to suggest for a node's slot."""

from math import ceil

ROUND_WATTS = 10
"""The step of the floors and budgets that esnode suggests."""
_DRIFT_RATIO = 1.03
"""A reserve that follows a meter moves by about 1% between a message and the operator's command."""


def round_up_to_step(watts: float) -> int:
    """Return the next multiple of `ROUND_WATTS`."""
    return ROUND_WATTS * ceil(watts / ROUND_WATTS)


def suggested_floor_watts(needed_watts: int, reserve_source: str) -> int:
    """Return the floor that a node needs, with room to spare if its reserve follows a meter."""
    if reserve_source != "metered":
        return needed_watts
    return round_up_to_step(_DRIFT_RATIO * needed_watts)

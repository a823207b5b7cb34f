"""Chooses the floor to suggest for a node's slot."""

from math import ceil

_DRIFT_RATIO = 1.03
"""A reserve that follows a meter moves by about 1% between a message and the operator's command."""
_STEP_WATTS = 10


def suggested_floor_watts(needed_watts: int, reserve_source: str) -> int:
    """Return the floor that a node needs, with room to spare if its reserve follows a meter."""
    if reserve_source != "metered":
        return needed_watts
    return _STEP_WATTS * ceil(_DRIFT_RATIO * needed_watts / _STEP_WATTS)

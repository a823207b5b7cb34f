"""A measured current as an input of a power domain's emergency throttle."""

from cluster.base.structs import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class MeteredCurrent:
    """The current of a circuit that a cut in the domain should lower."""

    ratio: float
    """The current, divided by the rating that applies to it."""
    reason: str
    """The circuit and its figures, for messages."""
    age_seconds: float = 0.0
    """The value may be this old, also because its meter repeats it."""
    is_corroborated: bool = False
    """Two nodes read the meter."""

"""A measured current as an input of a power domain's emergency throttle."""

from cluster.base.structs import dataclass
from cluster.power.meter import NodesDraw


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
    name: str = ""
    """Tells the domain's circuits apart."""
    continuous_ratio: float | None = None
    """The present current, divided by the continuous rating."""
    nodes: NodesDraw | None = None
    """What the domain's nodes report at that time."""

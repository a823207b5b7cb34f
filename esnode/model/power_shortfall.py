"""How much power a node lacks, and why. Power control computes it, and jobs report it."""

from typing import NamedTuple


class PowerShortfall(NamedTuple):
    """The node's demand exceeds its cap. The other fields are empty unless they are a cause."""

    demand_watts: int
    cap_watts: int
    binding_domain: str = ""
    """The row or power feed whose budget limits the node more than its rack's."""
    is_peak_binding: bool = False
    """Whether the node is limited by a rating for peak draw, rather than by a budget."""
    temporary_limit: str = ""
    """Describes the temporary limit that sets the node's cap."""
    is_fallback: bool = False
    """Whether that limit is the fallback for a lost feed."""
    throttle_watts: int = 0
    """What the rack's emergency throttle withholds from the node's cap."""

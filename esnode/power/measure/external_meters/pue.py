"""Power usage effectiveness."""

from collections.abc import Callable, Sequence

from cluster.base.structs import replace
from esnode.readings.meters import MeterStatus, Pue

RATIO_MAX = 5.0
"""A higher ratio means that most IT equipment is not measured."""


def sum_of_role(meters: Sequence[MeterStatus], role: str) -> float | None:
    """Sum the meters of a role; None if there are none or any is unknown."""
    watts = [meter.watts for meter in meters if meter.role == role]
    return None if not watts or None in watts else sum(value or 0.0 for value in watts)


def compute_pue(
    meters: Sequence[MeterStatus], cluster_watts: Callable[[], float | None]
) -> Pue | None:
    """Return the PUE, or None without a facility meter. IT meters replace the cluster's draw."""
    roles = {meter.role for meter in meters}
    if "facility" not in roles:
        return None
    facility = sum_of_role(meters, "facility")
    it = sum_of_role(meters, "it") if "it" in roles else cluster_watts()
    pue = Pue(
        facility_watts=facility, it_watts=it, it_source="meters" if "it" in roles else "cluster"
    )
    if facility is None:
        return replace(pue, reason="a facility meter has no reading")
    if not it:
        return replace(pue, reason=f"{'an IT meter' if 'it' in roles else 'a node'} has no reading")
    if facility < it:
        return replace(pue, reason="facility power is below IT power; check the scales and roles")
    if facility > RATIO_MAX * it:
        reason = f'the ratio is above {RATIO_MAX:g}; meter all IT equipment with role = "it"'
        return replace(pue, reason=reason)
    return replace(pue, ratio=facility / it, overhead_watts=facility - it)

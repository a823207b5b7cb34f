"""Power usage effectiveness."""

from collections.abc import Callable, Sequence

from cluster.base.structs import replace
from esnode.model.readings.meters import MeterStatus, Pue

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
    facility_watts = sum_of_role(meters, "facility")
    has_it_meters = "it" in roles
    it_watts = sum_of_role(meters, "it") if has_it_meters else cluster_watts()
    pue = Pue(
        facility_watts=facility_watts,
        it_watts=it_watts,
        it_source="meters" if has_it_meters else "cluster",
    )
    if facility_watts is None:
        return replace(pue, reason="a facility meter has no reading")
    if not it_watts:
        source = "an IT meter" if has_it_meters else "a node"
        return replace(pue, reason=f"{source} has no reading")
    if facility_watts < it_watts:
        return replace(pue, reason="facility power is below IT power; check the scales and roles")
    if facility_watts > RATIO_MAX * it_watts:
        reason = f'the ratio is above {RATIO_MAX:g}; meter all IT equipment with role = "it"'
        return replace(pue, reason=reason)
    return replace(pue, ratio=facility_watts / it_watts, overhead_watts=facility_watts - it_watts)

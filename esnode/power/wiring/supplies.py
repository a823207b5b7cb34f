"""Compares a node's failed power supplies with the number that the rack's wiring allows."""

import re
from collections.abc import Iterable

from cluster.base.structs import replace
from cluster.power.domain_ids import is_rack_domain
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.portions import NO_PORTION, WHOLE
from cluster.power.units import PowerDomainId
from esnode.model.readings.power import IpmiReading, SupplyReading
from esnode.power.wiring.electrical import (
    cords_of,
    cords_portion,
    derived_circuits,
    rack_rating,
    spare_count,
)
from esnode.power.wiring.ids import is_circuit_domain
from esnode.power.wiring.loads import Load
from esnode.power.wiring.model import Wiring

_STILL_WORKING = {"presence detected", "predictive failure"}


def excess_failures(wiring: Wiring, rack: str, node_name: str, ipmi: IpmiReading) -> str:
    """Say how many supplies have failed, if that is more than the budgets allow for."""
    load = Load(rack=rack, name=node_name, names=(node_name,), floor_watts=0)
    cords = cords_of(wiring, load)
    if cords is None:
        return ""
    portions = {cords_portion(wiring, circuit, cords) for circuit in derived_circuits(wiring)}
    if portions <= {NO_PORTION, WHOLE}:  # no failure can add to a whole node
        return ""
    failed_count = _failed_count(ipmi, None if wiring.is_spread else cords.count)
    allowed_count = spare_count(wiring, cords)
    if failed_count <= allowed_count:
        return ""
    return f"{failed_count} failed, and the wiring allows {allowed_count or 'none'}"


def derating_ratios(
    wiring: Wiring, rack: str, node_name: str, ipmi: IpmiReading, configs: Iterable[DomainConfig]
) -> dict[PowerDomainId, float]:
    """Return by how much a node must overstate its draw in each domain, to spare the breakers."""
    cords = cords_of(wiring, Load(rack=rack, name=node_name, names=(node_name,), floor_watts=0))
    rating = rack_rating(wiring)
    if cords is None or rating is None or wiring.is_spread:  # the number of supplies is not stated
        return {}
    # The node runs, so at least one supply works.
    failed_count = min(_failed_count(ipmi, cords.count), cords.count - 1)
    degraded = replace(cords, spare_count=failed_count)
    ratio = 1.0
    for circuit in derived_circuits(wiring):
        if stated := cords_portion(wiring, circuit, cords).ratio:
            ratio = max(ratio, cords_portion(wiring, circuit, degraded).ratio / stated)

    ratios = {}
    for config in configs:
        if is_circuit_domain(config.domain_id):
            ratios[config.domain_id] = ratio
        elif is_rack_domain(config.domain_id):
            # A budget below the rating already leaves some of the room.
            used_ratio = max(
                config.budget_watts / rating.continuous_watts,
                config.limit_watts / rating.full_watts,
            )
            ratios[config.domain_id] = max(1.0, ratio * min(1.0, used_ratio))
    return ratios


def _failed_count(ipmi: IpmiReading, cord_count: int | None) -> int:
    """Count supplies, not sensors: a BMC can have several for each, and one for the redundancy."""
    of_group = [supply for supply in ipmi.supplies if is_of_group(supply)]
    own = [supply for supply in ipmi.supplies if supply not in of_group]
    failed = bays_of(
        supply.sensor
        for supply in own
        if not (supply.is_ok or set(supply.state.lower().split(", ")) <= _STILL_WORKING)
    )
    empty_count = len(bays_of(ipmi.missing_supplies) - failed)
    if cord_count is not None:  # a chassis can have more bays than the site has cords
        installed_count = len(bays_of(supply.sensor for supply in own))
        empty_count = min(empty_count, max(0, cord_count - installed_count))
    is_redundancy_lost = any(not supply.is_ok for supply in of_group)
    return max(len(failed) + empty_count, int(is_redundancy_lost))


def is_of_group(supply: SupplyReading) -> bool:
    """Whether a sensor describes the redundancy of all supplies, and not one of them."""
    return "redundan" in supply.state.lower()


def bays_of(sensors: Iterable[str]) -> set[tuple[str, ...]]:
    """Identify each sensor's supply by the numbers in its name, as in ``PS2 Status``."""
    return {tuple(re.findall(r"\d+", sensor)) for sensor in sensors}

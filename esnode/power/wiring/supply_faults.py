"""Remembers a node's failed power supplies until the BMC shows that they work. No I/O.

Failed supplies lower the node's cap, to spare the breakers of the remaining cords. One rule applies
to each sensor: its fault counts until that sensor answers without a fault. A BMC that is silent,
lists only some sensors, or has no reading for a sensor gives no evidence of a repair.
"""

import msgspec

from esnode.model.readings.power import IpmiReading, SupplyReading
from esnode.model.readings.snapshot import Snapshot
from esnode.power.wiring.supplies import bays_of, is_of_group


class SupplyFaults(msgspec.Struct, frozen=True, kw_only=True):
    """The last answer of each supply sensor, while any is faulty. Field names are stored."""

    supplies: tuple[SupplyReading, ...] = ()
    missing: tuple[str, ...] = ()
    unpaired: tuple[str, ...] = ()
    """Those of `missing` that were never seen filled. They count only until the others' repair."""

    def reading(self) -> IpmiReading:
        """Return these answers as one reading of the BMC."""
        return IpmiReading(supplies=self.supplies, missing_supplies=self.missing)


def latest_supply_faults(known: SupplyFaults | None, snapshot: Snapshot) -> SupplyFaults | None:
    """Update each sensor that a snapshot shows. Return None if no fault remains."""
    ipmi = snapshot.ipmi
    if ipmi is None:
        return known
    known = known or SupplyFaults()
    answering = {*ipmi.clear_supply_sensors, *(supply.sensor for supply in ipmi.supplies)}
    silent = [supply for supply in known.supplies if supply.sensor not in answering]
    # A pulled supply counts as an empty bay, which the operator can clear by restating `cords`.
    pulled = {supply.sensor for supply in silent if _is_pulled(supply, ipmi)}
    supplies = (*ipmi.supplies, *(supply for supply in silent if supply.sensor not in pulled))

    removed = (pulled | {*known.missing} - {*known.unpaired}) - answering
    removed |= {*ipmi.missing_supplies} - {*ipmi.unpaired_supplies}
    unpaired = {*known.unpaired} - answering | {*ipmi.unpaired_supplies}
    is_unpaired = ipmi.unpaired_supplies if ipmi.is_supply_list_complete else unpaired
    if not (removed or is_unpaired) and all(supply.is_ok for supply in supplies):
        return None
    return SupplyFaults(
        supplies=supplies,
        missing=tuple(sorted(removed | unpaired)),
        unpaired=tuple(sorted(unpaired - removed)),
    )


def _is_pulled(supply: SupplyReading, ipmi: IpmiReading) -> bool:
    """Whether a silent sensor's bay is empty, because no other sensor shows a supply in it."""
    filled_bays = bays_of(other.sensor for other in ipmi.supplies)
    is_filled = bays_of([supply.sensor]) <= filled_bays
    return ipmi.is_supply_list_complete and not is_of_group(supply) and not is_filled

"""Remembers a node's failed power supplies until the BMC shows that they work. No I/O.

Failed supplies lower the node's cap, to spare the breakers of the remaining cords. A BMC that stops
answering is no evidence of a repair.
"""

import msgspec

from esnode.power._wiring.supplies import has_supply_fault
from esnode.readings.power import IpmiReading, SupplyReading
from esnode.readings.snapshot import Snapshot


class SupplyFaults(msgspec.Struct, frozen=True, kw_only=True):
    """The last reading of all supplies, if any of them was faulty. Field names are stored."""

    supplies: tuple[SupplyReading, ...] = ()
    missing: tuple[str, ...] = ()

    def reading(self) -> IpmiReading:
        """Return the BMC's reading again, without its other sensors."""
        return IpmiReading(supplies=self.supplies, missing_supplies=self.missing)


def latest_supply_faults(known: SupplyFaults | None, snapshot: Snapshot) -> SupplyFaults | None:
    """Return the faults that a snapshot shows, or the known ones if it shows no supply."""
    ipmi = snapshot.ipmi
    if ipmi and has_supply_fault(ipmi):
        return SupplyFaults(supplies=ipmi.supplies, missing=ipmi.missing_supplies)
    meter = snapshot.power.lagging or snapshot.power.node
    # A simulated machine lists only its failed supplies, together with its meter's reading.
    is_read = bool(ipmi and ipmi.supplies) or (meter is not None and meter.source == "simulated")
    return None if is_read else known

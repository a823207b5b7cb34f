"""Follows the start of Fabric Manager's unit, during which no GPU can have joined its fabric."""

from cluster.base.structs import replace
from esnode.model.readings.fabric_start import FabricManagerStart
from esnode.model.readings.system import UnitsReading


class FabricStartTracker:
    """Remembers when the unit's latest start began and ended."""

    def __init__(self) -> None:
        self._start: FabricManagerStart | None = None
        self._has_failed = False

    def update(self, units: UnitsReading | None, now: float) -> FabricManagerStart | None:
        """Return the latest start; None if none was seen, or if the unit has failed since."""
        if units is None:  # during a boot, systemd can be too busy to answer
            return self._start
        start = self._start
        is_under_way = start is not None and start.ended_at_seconds is None
        if units.fabric_manager == "failed":
            self._has_failed = True
            self._start = None
        elif units.fabric_manager == "starting":
            # A unit that keeps crashing must not gain time with each restart.
            if not is_under_way and not self._has_failed:
                self._start = FabricManagerStart(began_at_seconds=now)
        else:
            self._has_failed = False
            if start is not None and is_under_way:
                self._start = replace(start, ended_at_seconds=now)
        return self._start

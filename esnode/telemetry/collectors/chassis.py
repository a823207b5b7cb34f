"""Chassis power collector for simulated machines."""

from collections.abc import Callable
from typing import Protocol

from esnode.drivers.base import DriverUnavailable
from esnode.model.readings.power import ChassisPowerReading, SupplyReading
from esnode.telemetry.collectors.base import CollectFailed


class ChassisMeter(Protocol):
    """A meter of total machine power."""

    def chassis_power_watts(self) -> float:
        """Return the current input power; raise `DriverUnavailable` if it cannot be read."""
        ...


class ChassisCollector:
    """Reads one chassis meter."""

    name = "chassis"

    def __init__(
        self, meter: ChassisMeter, supply: Callable[[], SupplyReading | None] = lambda: None
    ) -> None:
        self._meter = meter
        self._supply = supply

    def read(self) -> ChassisPowerReading:
        """Read the meter; raise `CollectFailed` if it is unavailable."""
        try:
            return ChassisPowerReading(
                power_watts=self._meter.chassis_power_watts(),
                supply=self._supply(),
            )
        except DriverUnavailable as error:
            raise CollectFailed(str(error)) from None

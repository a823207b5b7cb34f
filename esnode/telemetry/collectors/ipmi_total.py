"""Reads the node's total power draw from the BMC more often than the other IPMI sensors.

Listing all sensors with ipmitool is slow, but power control needs a recent total. This collector
therefore wraps `IpmiCollector`, and keeps two schedules:

- A *listing* reads every sensor, once in `listing_seconds`.
- A *poll*, between listings, reads only the total. It uses the DCMI power reading or the few
  sensors that make up the total, and updates that part of the last listing.
"""

from collections.abc import Callable
from math import inf
from typing import TypeGuard

from cluster.base.structs import replace
from esnode.drivers.ipmi import DCMI_COMMAND, READING_COMMAND, parse_dcmi, parse_readings
from esnode.model.readings.power import DcmiPowerReading, IpmiReading
from esnode.telemetry.collectors.base import CollectFailed
from esnode.telemetry.collectors.ipmi import IpmiCollector
from esnode.telemetry.derive.sensor_names import classify_supply, is_node_total

INTERVAL_SECONDS = 2.0
"""How often `read` is called."""


class IpmiTotalCollector:
    """Runs one ipmitool at a time, and after each poll leaves the BMC idle for as long again."""

    name = IpmiCollector.name

    def __init__(
        self, listing: IpmiCollector, *, listing_seconds: float, clock: Callable[[], float]
    ) -> None:
        self._listing = listing
        self._listing_seconds = listing_seconds
        self._clock = clock
        self._last: IpmiReading | CollectFailed = CollectFailed("the BMC has not been read yet")
        """The latest reading, or the error of the last listing, raised until the next listing."""
        self._listing_due_at = -inf
        """The time of the next listing."""
        self._poll_due_at = -inf
        """The earliest time of the next poll."""
        self._total_read_at = -inf
        """When the total in `_last` was read."""

    def read(self) -> IpmiReading:
        """Return the last listing with the latest total. Raises as `IpmiCollector.read` does."""
        started = self._clock()
        if started >= self._listing_due_at:
            self._listing_due_at = started + self._listing_seconds
            self._total_read_at = started
            try:
                self._last = self._listing.read()
            except CollectFailed as error:
                self._last = error
            self._poll_due_at = -inf
        if isinstance(self._last, CollectFailed):
            # Drop the traceback, which would grow each time that the same error is raised.
            raise self._last.with_traceback(None)
        # Read the clock again, because a listing may have taken seconds.
        poll_started = self._clock()
        call_seconds = None
        # Skip the poll if the total is still fresh, as it is after a quick listing. Half an
        # interval separates that case from a total that the previous call read.
        if (
            poll_started >= self._poll_due_at
            and poll_started - self._total_read_at >= INTERVAL_SECONDS / 2
        ):
            polled = self._poll(self._last)
            poll_ended = self._clock()
            duration = poll_ended - poll_started
            self._poll_due_at = poll_ended + duration
            if polled is not None:
                self._last = polled
                # The BMC sampled at an unknown moment during the call; assume the middle.
                self._total_read_at = (poll_started + poll_ended) / 2
            # A failed poll's duration is reported only if it was slow.
            if polled is not None or duration > INTERVAL_SECONDS:
                call_seconds = duration
        age_seconds = started - self._total_read_at
        return replace(self._last, total_age_seconds=age_seconds, total_call_seconds=call_seconds)

    def _poll(self, last: IpmiReading) -> IpmiReading | None:
        """Return the reading with a new total; None if the BMC gave none."""
        if _uses_dcmi(last):
            outcome, error = self._listing.run_command(DCMI_COMMAND)
            dcmi = None if error else parse_dcmi(outcome.output)
            return replace(last, dcmi=dcmi) if _is_usable(dcmi) else None
        names = _total_sensors(last)
        if not names:
            return None
        outcome, _ = self._listing.records.run((*READING_COMMAND, *names))
        watts = parse_readings(outcome.output)
        if not all(name in watts for name in names):
            # The cached sensor definitions may be out of date.
            self._listing.records.expire()
            return None
        return replace(
            last,
            power_sensors=tuple(
                replace(sensor, power_watts=watts[sensor.sensor])
                if sensor.sensor in names
                else sensor
                for sensor in last.power_sensors
            ),
        )


def _uses_dcmi(reading: IpmiReading) -> bool:
    return not reading.total_sensors and _is_usable(reading.dcmi)


def _is_usable(dcmi: object) -> TypeGuard[DcmiPowerReading]:
    return isinstance(dcmi, DcmiPowerReading) and dcmi.is_active and dcmi.power_watts > 0


def _total_sensors(reading: IpmiReading) -> list[str]:
    """Return the sensors that the node's draw is taken from, if ipmitool can ask for them."""
    configured = {name.casefold() for name in reading.total_sensors}
    if configured:
        sensors = [
            sensor for sensor in reading.power_sensors if sensor.sensor.casefold() in configured
        ]
    else:
        sensors = [
            sensor
            for sensor in reading.power_sensors
            if is_node_total(sensor.sensor, sensor.entity)
            or classify_supply(sensor.sensor, sensor.entity) is not None
        ]
    # A repeated name cannot be addressed, and a leading dash would be read as an option.
    if any(sensor.sensor != sensor.label or sensor.label.startswith("-") for sensor in sensors):
        return []
    return [sensor.sensor for sensor in sensors]

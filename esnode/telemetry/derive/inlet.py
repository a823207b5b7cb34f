"""Finds the chassis inlet air temperature among the BMC's sensors."""

from esnode.model.readings.power import IpmiReading
from esnode.telemetry.derive.sensor_names import split_words

_INLET = frozenset({"inlet", "intake", "ambient", "amb", "panel", "pnl", "fp"})
_NEUTRAL = frozenset({
    "temp", "temperature", "air", "front", "fnt", "sys", "system", "chassis", "l", "r", "max",
})  # fmt: skip
_PLAUSIBLE_CELSIUS_MAX = 80.0


def inlet_celsius(ipmi: IpmiReading | None) -> float | None:
    """Return the lowest inlet reading, because sensors further inside see preheated air."""
    readings = (
        sensor.temperature_celsius
        for sensor in (ipmi.sensors if ipmi else ())
        if _is_inlet(sensor.sensor)
    )
    return min(
        (reading for reading in readings if reading and 0 < reading < _PLAUSIBLE_CELSIUS_MAX),
        default=None,
    )


def _is_inlet(name: str) -> bool:
    """Any other word names a component's inlet or a coolant, as in ``PSU1 Inlet Temp``."""
    words = {word for word in split_words(name) if not word.isdigit()} - _NEUTRAL
    return bool(words) and words <= _INLET

"""Drops the false thermal margins of some NVIDIA drivers, so that the temperatures decide.

Those drivers report a margin of 0 or less at any temperature (leptonai/gpud, pull request 1208).
"""

from cluster.base.structs import replace
from esnode.model.readings.gpu import GpuReading
from esnode.model.readings.host import Absence
from esnode.model.readings.thermal_severity import ThermalLevel, thermal_sample, worst_of

_COOL_CELSIUS = 55.0
"""Far below the maximum operating temperature of any NVIDIA GPU or its memory."""


class MarginCheck:
    """Remembers whose margins are credible. It outlives the collectors, which a new job replaces.

    A positive margin makes a GPU's margins credible. A margin that its temperatures contradict
    makes them false, until the next positive one.
    """

    def __init__(self) -> None:
        self._is_credible: dict[str, bool] = {}
        """By UUID. Each GPU is read by one thread, so the entries need no lock."""

    def checked(self, reading: GpuReading) -> GpuReading:
        """Return the reading, with a false margin replaced by the reason."""
        uuid = reading.identity.uuid
        margin = reading.temperature_margin_celsius
        core = reading.temperature_celsius
        if reading.identity.vendor != "nvidia" or margin is None or core is None:
            return reading
        if margin > 0:
            self._is_credible[uuid] = True
        elif _is_contradicted(reading, core, was_credible=self._is_credible.get(uuid, False)):
            self._is_credible[uuid] = False
        if self._is_credible.get(uuid, True):
            return reading
        reason = f"the driver reports {margin:g} C, which is impossible for a GPU at {core:g} C"
        if core >= _COOL_CELSIUS:
            reason = f"the driver reports {margin:g} C, also while the GPU is not hot"
        absence = Absence(what="temperature_margin_celsius", reason=reason, is_passing=True)
        return replace(reading, temperature_margin_celsius=None, absent=(*reading.absent, absence))


def _is_contradicted(reading: GpuReading, core_celsius: float, *, was_credible: bool) -> bool:
    """Whether the GPU's other sensors rule out that it is at its limit."""
    if any("thermal" in reason for reason in reading.slowdown_reasons or ()):
        return False
    if was_credible:  # the margin may follow a sensor that is not shown
        return max(core_celsius, reading.memory_temperature_celsius or 0.0) < _COOL_CELSIUS
    sample = thermal_sample(replace(reading, temperature_margin_celsius=None), at_seconds=0.0)
    worst = worst_of(sample.temperatures)
    return worst is None or worst.level < ThermalLevel.HOT

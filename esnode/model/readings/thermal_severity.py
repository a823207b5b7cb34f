"""Classify one GPU temperature sample on a scale from `OK` to `CRITICAL`.

Core thresholds come from the driver's thermal margin, else its slowdown or shutdown temperature,
else fixed values. The worst of the core, memory and inlet sensors decides.

On Hopper, slowdown is 2 C and shutdown 8 C above the maximum operating temperature. The memory
limit defaults to the 95 C commonly quoted for HBM; the inlet limit is that of ASHRAE class A3.
"""

from collections.abc import Iterable
from enum import IntEnum

from cluster.base.structs import dataclass
from esnode.model.readings.gpu import DEFAULT_MEMORY_LIMIT_CELSIUS, GpuReading
from esnode.model.readings.limits import round_up

SLOWDOWN_BITS = ("hw_thermal_slowdown", "sw_thermal_slowdown")
"""Thermal throttle reasons. `hw_slowdown` is excluded because it may be a power brake."""

SLOWDOWN_ABOVE_OPERATING_CELSIUS = 2.0
SHUTDOWN_ABOVE_OPERATING_CELSIUS = 8.0


class ThermalLevel(IntEnum):
    """A GPU's thermal severity."""

    OK = 0
    WARM = 1
    """Schedule no new jobs."""
    HOT = 2
    """Reduce the power limit gradually."""
    SEVERE = 3
    """Reduce the power limit sharply and migrate jobs away."""
    CRITICAL = 4
    """At or above the maximum operating temperature."""

    @property
    def word(self) -> str:
        """The name used in output; `SEVERE` is reported as ``hot``."""
        return "hot" if self is ThermalLevel.SEVERE else self.name.lower()


RISING = (ThermalLevel.WARM, ThermalLevel.HOT, ThermalLevel.SEVERE, ThermalLevel.CRITICAL)


@dataclass(frozen=True, slots=True, kw_only=True)
class ThermalThresholds:
    """The threshold temperature of each level; ``None`` if the sensor never triggers it."""

    warm_celsius: float
    hot_celsius: float | None
    severe_celsius: float | None
    critical_celsius: float | None

    def threshold_celsius(self, level: ThermalLevel) -> float | None:
        """Return the threshold temperature of a level."""
        match level:
            case ThermalLevel.WARM:
                return self.warm_celsius
            case ThermalLevel.HOT:
                return self.hot_celsius
            case ThermalLevel.SEVERE:
                return self.severe_celsius
            case ThermalLevel.CRITICAL:
                return self.critical_celsius
            case ThermalLevel.OK:
                return None

    def level(self, celsius: float) -> ThermalLevel:
        """The highest level that a temperature reaches."""
        if celsius < self.warm_celsius:
            return ThermalLevel.OK  # fast path
        reached = ThermalLevel.OK
        for level in RISING:
            threshold = self.threshold_celsius(level)
            if threshold is not None and celsius >= threshold:
                reached = level
        return reached


def thresholds_below(operating_celsius: float) -> ThermalThresholds:
    """Return thresholds 8, 4, 2 and 0 degrees below a maximum operating temperature."""
    return ThermalThresholds(
        warm_celsius=operating_celsius - 8.0,
        hot_celsius=operating_celsius - 4.0,
        severe_celsius=operating_celsius - 2.0,
        critical_celsius=operating_celsius,
    )


FIXED = ThermalThresholds(
    warm_celsius=80.0, hot_celsius=85.0, severe_celsius=88.0, critical_celsius=90.0
)
"""Core thresholds if the driver reports no thermal limits."""

MEMORY = thresholds_below(DEFAULT_MEMORY_LIMIT_CELSIUS)

INLET = ThermalThresholds(
    warm_celsius=40.0, hot_celsius=None, severe_celsius=None, critical_celsius=None
)
"""Hot inlet air only blocks new jobs; a lower power limit would not cool it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SensorTemperature:
    """A sensor's temperature and thresholds."""

    sensor: str
    """``margin``, ``core``, ``memory`` or ``inlet``."""
    celsius: float
    scale: ThermalThresholds
    """The thresholds that apply to this sensor."""

    @property
    def level(self) -> ThermalLevel:
        """The severity of this temperature."""
        return self.scale.level(self.celsius)

    def is_clear_of(self, level: ThermalLevel, *, reset_celsius: float) -> bool:
        """Whether the temperature is more than `reset_celsius` below the level (hysteresis)."""
        threshold = self.scale.threshold_celsius(level)
        if self.sensor == "inlet":  # else a steady 36 C would keep a cooled GPU excluded forever
            reset_celsius = 0.0
        return threshold is None or self.celsius < threshold - reset_celsius

    @property
    def line(self) -> str:
        """A description of the temperature for operators."""
        if self.sensor == "margin":
            side = "above" if self.celsius > 0 else "below"
            return f"{abs(self.celsius):g} C {side} its maximum operating temperature"
        return f"{self.sensor} at {self.celsius:g} C (warm from {self.scale.warm_celsius:g} C)"


@dataclass(frozen=True, slots=True, kw_only=True)
class ThermalSample:
    """A GPU's temperatures and power at one instant; any value may be unknown."""

    gpu: str
    """GPU UUID."""
    at_seconds: float
    """Start time of the read, on the caller's clock."""
    minimum_watts: int | None = None
    """The lowest power limit that the GPU accepts; `maximum_watts` is the highest."""
    maximum_watts: int | None = None
    draw_watts: float | None = None
    margin_celsius: float | None = None
    """The degrees left until the maximum operating temperature, as the driver reports them."""
    core_celsius: float | None = None
    slowdown_celsius: float | None = None
    """The temperature at which the GPU throttles itself; at `shutdown_celsius` it turns off."""
    shutdown_celsius: float | None = None
    memory_celsius: float | None = None
    memory_limit_celsius: float = DEFAULT_MEMORY_LIMIT_CELSIUS
    inlet_celsius: float | None = None
    """Chassis inlet air."""
    is_slowed_by_heat: bool | None = None
    """Whether the GPU reports thermal throttling."""

    @property
    def temperatures(self) -> tuple[SensorTemperature, ...]:
        """The available sensor temperatures, core first."""
        core = self._core()
        temperatures = [] if core is None else [core]
        if self.memory_celsius is not None:
            limit = self.memory_limit_celsius
            scale = MEMORY if limit == MEMORY.critical_celsius else thresholds_below(limit)
            temperatures.append(
                SensorTemperature(sensor="memory", celsius=self.memory_celsius, scale=scale)
            )
        if self.inlet_celsius is not None:
            temperatures.append(
                SensorTemperature(sensor="inlet", celsius=self.inlet_celsius, scale=INLET)
            )
        return tuple(temperatures)

    @property
    def has_core(self) -> bool:
        """Whether the core temperature or thermal margin is known."""
        return self._core() is not None

    def _core(self) -> SensorTemperature | None:
        if self.margin_celsius is not None:
            # The margin falls to 0 at the limit, so its negation rises like a temperature.
            return SensorTemperature(
                sensor="margin", celsius=-self.margin_celsius, scale=thresholds_below(0.0)
            )
        if self.core_celsius is None:
            return None
        return SensorTemperature(sensor="core", celsius=self.core_celsius, scale=self._core_scale())

    def _core_scale(self) -> ThermalThresholds:
        if self.slowdown_celsius is not None:
            return thresholds_below(self.slowdown_celsius - SLOWDOWN_ABOVE_OPERATING_CELSIUS)
        if self.shutdown_celsius is not None:
            return thresholds_below(self.shutdown_celsius - SHUTDOWN_ABOVE_OPERATING_CELSIUS)
        return FIXED


def worst_of(temperatures: Iterable[SensorTemperature]) -> SensorTemperature | None:
    """Return the first sensor with the highest severity."""
    return max(temperatures, key=lambda temperature: temperature.level, default=None)


def thermal_level(reading: GpuReading) -> str | None:
    """Return the word for the severity of a GPU's own sensors; None if it has none."""
    worst = worst_of(thermal_sample(reading, at_seconds=0.0).temperatures)
    return None if worst is None else worst.level.word


def thermal_sample(
    reading: GpuReading, *, at_seconds: float, inlet_celsius: float | None = None
) -> ThermalSample:
    """Extract the inputs of thermal management from a GPU reading."""
    reasons = reading.slowdown_reasons
    return ThermalSample(
        gpu=reading.identity.uuid,
        at_seconds=at_seconds,
        minimum_watts=round_up(reading.capabilities.lowest_limit_watts),
        maximum_watts=round_up(reading.power_limit_max_watts),
        draw_watts=reading.power_watts,
        margin_celsius=reading.temperature_margin_celsius,
        core_celsius=reading.temperature_celsius,
        slowdown_celsius=reading.slowdown_celsius,
        shutdown_celsius=reading.shutdown_celsius,
        memory_celsius=None if reading.is_memory_in_margin else reading.memory_temperature_celsius,
        memory_limit_celsius=reading.memory_limit_celsius,
        inlet_celsius=inlet_celsius,
        is_slowed_by_heat=(
            None if reasons is None else any(bit in reasons for bit in SLOWDOWN_BITS)
        ),
    )

"""Power sensors with the defects of real ones: late, averaged, noisy and coarse. No I/O.

`docs/cluster/simulated.md` gives the source of each figure.
"""

import math
import random
from collections import deque

from cluster.base.structs import dataclass
from esnode.base.inputs.errors import BadValue, shortened
from esnode.base.inputs.quantities import parse_ratio, parse_seconds, parse_watts


@dataclass(frozen=True, slots=True, kw_only=True)
class Sensors:
    """How a machine's sensors err. The defaults are ideal."""

    period_seconds: float = 0.0
    """The node meter repeats each reading for this long."""
    mean_seconds: float = 0.0
    """A reading is the mean over this long."""
    lag_seconds: float = 0.0
    """That window ended this long before the reading appeared."""
    noise_ratio: float = 0.0
    """Standard deviation of a reading, relative to its value."""
    step_watts: float = 0.0
    gpu_mean_seconds: float = 0.0
    """A GPU reports its mean draw over this long."""
    flicker_ratio: float = 0.0
    """How often a throttled GPU reports that it is not throttled."""
    fans_seconds: float = 0.0
    """Time constant with which the fans' draw follows the load."""


IDEAL = Sensors()
REALISTIC = Sensors(
    period_seconds=10, mean_seconds=10, lag_seconds=2, noise_ratio=0.01, step_watts=14
)
_PRESETS = {"ideal": IDEAL, "realistic": REALISTIC}
_FIELDS = {
    "period": ("period_seconds", 300),
    "mean": ("mean_seconds", 300),
    "lag": ("lag_seconds", 60),
    "noise": ("noise_ratio", 0.5),
    "step": ("step_watts", 1000),
    "gpu-mean": ("gpu_mean_seconds", 2),
    "flicker": ("flicker_ratio", 0.9),
    "fans": ("fans_seconds", 300),
}
"""The field and the highest value of each key."""


def parse_sensors(text: str) -> Sensors:
    """Parse ``period=10,mean=10,lag=2,noise=0.17``, which may follow a preset."""
    items = [item.strip() for item in text.split(",") if item.strip()]
    if not items:
        raise BadValue("is empty; write e.g. realistic, or period=10,mean=10,lag=2,noise=0.17")
    preset = _PRESETS[items.pop(0).lower()] if items[0].lower() in _PRESETS else IDEAL
    values = {field: getattr(preset, field) for field, _ in _FIELDS.values()}
    seen = set()
    for item in items:
        name, _, value = (part.strip() for part in item.partition("="))
        key = name.lower().replace("_", "-")
        if key in _PRESETS:
            raise BadValue(f"must start with the preset {key}, and have no other")
        if key not in _FIELDS:
            raise BadValue(f"has the unknown key {shortened(name, 30)!r}; use {', '.join(_FIELDS)}")
        if not value:
            raise BadValue(f"gives no value for {key}; write KEY=VALUE")
        if key in seen:
            raise BadValue(f"sets {key} twice; remove one")
        seen.add(key)
        field, highest = _FIELDS[key]
        try:
            values[field] = _parse_value(field, value)
        except BadValue as error:
            raise BadValue(f"is invalid: {key} {error}") from None
        if not 0 <= values[field] <= highest:
            raise BadValue(f"is invalid: {key} must be from 0 to {highest:g}")
    return Sensors(**values)


def _parse_value(field: str, value: str) -> float:
    if field.endswith("_seconds"):
        return parse_seconds(value, bare_unit="s")
    if field.endswith("_ratio"):
        return float(parse_ratio(value))
    return 0.0 if value == "0" else float(parse_watts(value))


def random_sensors(rng: random.Random) -> Sensors:
    """Draw sensors from the range that real machines span."""
    period = rng.choice((0, 1, 2, 5, 10, 10, 30))
    mean = rng.choice((0, period, rng.uniform(1, 60)))
    return Sensors(
        period_seconds=period,
        mean_seconds=mean,
        lag_seconds=rng.uniform(0, 5),
        noise_ratio=rng.uniform(0, 0.02 if mean else 0.17),
        step_watts=rng.choice((1, 14, 50)),
        gpu_mean_seconds=rng.choice((0, 1)),
        flicker_ratio=rng.uniform(0, 0.3),
        fans_seconds=rng.uniform(0, 30),
    )


class SimulatedMeter:
    """Shows a draw as a sensor would. The draw is constant between two calls of `record`."""

    def __init__(self, sensors: Sensors, rng: random.Random) -> None:
        self._sensors = sensors
        self._rng = rng
        self._phase_seconds = rng.uniform(0, sensors.period_seconds)
        self._draws: deque[tuple[float, float]] = deque()
        """(start time, true watts) of each change of the draw, oldest first."""
        self._shown = (-math.inf, 0.0)
        """(time of the last refresh, reading in watts)."""

    def record(self, watts: float, now: float) -> None:
        """Record the true draw from now on. The first also applies to all earlier times."""
        sensors = self._sensors
        draws = self._draws
        if not draws or draws[-1][1] != watts:
            draws.append((now, watts))
        oldest = now - sensors.period_seconds - sensors.lag_seconds - sensors.mean_seconds
        while len(draws) > 1 and draws[1][0] <= oldest:
            draws.popleft()

    def read(self, watts: float, now: float) -> float:
        """Record the true draw, and return the reading."""
        self.record(watts, now)
        sensors = self._sensors
        refreshed = now
        if period := sensors.period_seconds:
            refreshed = (now - self._phase_seconds) // period * period + self._phase_seconds
        if refreshed != self._shown[0] or not period:
            end = refreshed - sensors.lag_seconds
            shown = self._mean_watts(end - sensors.mean_seconds, end)
            if sensors.noise_ratio:
                shown *= max(0.0, self._rng.gauss(1, sensors.noise_ratio))
            if sensors.step_watts:
                shown = round(shown / sensors.step_watts) * sensors.step_watts
            self._shown = (refreshed, shown)
        return self._shown[1]

    def _mean_watts(self, start: float, end: float) -> float:
        """Return the mean true draw between two times, summing backwards from `end`."""
        joules = 0.0
        until = end
        for since, watts in reversed(self._draws):
            if since > end:
                continue
            if since <= start:
                break
            joules += watts * (until - since)
            until = since
        if until == end:
            return watts
        return (joules + watts * (until - start)) / (end - start)


class GpuSensors:
    """The power sensor and throttle flag of one GPU."""

    def __init__(self, sensors: Sensors, rng: random.Random) -> None:
        self._meter = SimulatedMeter(Sensors(mean_seconds=sensors.gpu_mean_seconds), rng)
        self._sensors = sensors
        self._rng = rng

    def draw_watts(self, watts: float, now: float) -> float:
        """Return the reported draw, given the true one."""
        return self._meter.read(watts, now) if self._sensors.gpu_mean_seconds else watts

    def is_throttled(self, *, is_throttled: bool) -> bool:
        """Return the reported throttle flag, given the true one."""
        flicker = self._sensors.flicker_ratio
        return is_throttled and not (flicker and self._rng.random() < flicker)


class Fans:
    """The draw of fans, which approaches its steady value exponentially."""

    def __init__(self, sensors: Sensors) -> None:
        self._lag_seconds = sensors.fans_seconds
        self._last: tuple[float, float, float] | None = None
        """(time, draw, steady draw) at the previous call."""

    def draw_watts(self, steady_watts: float, now: float) -> float:
        """Return the present draw; `steady_watts` is what the load asks for from now on."""
        if not self._lag_seconds:
            return steady_watts
        since, watts, target = self._last or (now, steady_watts, steady_watts)
        watts = target + (watts - target) * math.exp((since - now) / self._lag_seconds)
        self._last = (now, watts, steady_watts)
        return watts

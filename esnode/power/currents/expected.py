"""Finds a measured current above what the budgets count on its circuit.

A budget counts each load's worst *portion* on a circuit. A current within those portions is safe,
whichever supplies have failed or sleep, so it needs no explanation.

Amperes follow from watts only roughly, because the voltage and the power factor are uncertain.
Those errors are alike on every circuit. So if all banks, or all lines, are measured, the bound is
also applied to each one's part of their total. A total that is too low is a fault of the meter,
which `rack_total` finds.

Spare supplies leave one circuit much room. But all of a load's circuits together never carry more
than the whole load, so each such *group* has a bound too.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from cluster.base.structs import replace
from esnode.power.currents.gauges import Gauge, stated_circuits
from esnode.power.wiring.electrical import (
    cords_of,
    cords_portion,
    phase_names,
    portion_on,
    spare_count,
)
from esnode.power.wiring.loads import Load
from esnode.power.wiring.model import PAIRS, Circuit, CircuitKind, Wiring

_SHARING_RATIO = 1.1
"""A supply may carry this multiple of an equal part of its node's draw."""
_SENSOR_RATIO = 0.04
"""A sensor errs by up to 3%, and the phases' voltages differ a little."""
_ROUNDING_AMPERES = 0.05
_THRESHOLD_AMPERES = 0.5
"""Some PDUs show any lower current as 0."""
_STANDBY_VOLT_AMPERES = 50.0
"""What the filter of a sleeping supply draws."""
_VOLTAGE_RATIO_MIN = 0.9
_POWER_FACTOR_MIN = 0.9
_PAIR_COSINE = math.cos(math.radians(50))
"""The currents of two pairs meet at 60 degrees on their line, if their power factors are equal."""


class Range(NamedTuple):
    """The lowest and highest value of a quantity."""

    low: float
    high: float


class LoadDraw(NamedTuple):
    """A load, and its mean apparent power over the period of the currents."""

    load: Load
    volt_amperes: Range
    has_excess_failures: bool = False
    """More of its supplies have failed than allowed, so its cords say nothing about its portions.
    """


class MeanCurrent(NamedTuple):
    """A gauge's mean over one period."""

    gauge: Gauge
    amperes: float
    sampling_error_amperes: float = 0.0
    """A PDU samples its circuits one after another, so bursts of demand affect them unequally."""


class Contradiction(NamedTuple):
    """Gauges whose currents total more than their bound."""

    means: Sequence[MeanCurrent]
    bound_amperes: float

    @property
    def amperes(self) -> float:
        """The measured total."""
        return sum(mean.amperes for mean in self.means)

    @property
    def text(self) -> str:
        """The fullest circuit, and both figures."""
        gauge = max(self.means, key=lambda mean: mean.amperes).gauge
        subject = f"{gauge.label} carries"
        if len(self.means) > 1:
            subject = f"{gauge.label} and {len(self.means) - 1} more carry"
        return (
            f"{subject} {self.amperes:.1f} A, but the stated wiring gives at most "
            f"{self.bound_amperes:.1f} A"
        )


def find_contradiction(
    wiring: Wiring, draws: Sequence[LoadDraw], means: Sequence[MeanCurrent]
) -> Contradiction | None:
    """Return the most specific excess, if any: a bank before a group, and both before a line."""
    if not any(draw.volt_amperes.low for draw in draws):
        return None
    for kind in (CircuitKind.BANK, CircuitKind.PHASE):
        measured = [
            mean
            for mean in means
            if mean.gauge.kind is kind and mean.gauge.circuits
            if all(_volts(wiring, circuit) for circuit in mean.gauge.circuits)
        ]
        if measured and (found := list(_Comparison(wiring, kind, draws, measured).excesses())):
            return min(found, key=lambda one: (len(one.means), one.bound_amperes - one.amperes))
    return None


def _volts(wiring: Wiring, circuit: Circuit) -> float:
    """Return the nominal voltage across a circuit's loads; 0 if the site does not state it."""
    if circuit.breaker is not None and circuit.breaker.phases == 1:
        return float(circuit.breaker.volts)
    feed = wiring.breaker
    if feed is None or feed.phases == 1:
        return float(feed.volts) if feed else 0.0
    return float(feed.line_volts if phase_names(wiring) == PAIRS else feed.neutral_volts)


def _highest_portion(wiring: Wiring, circuit: Circuit, draw: LoadDraw) -> float:
    """Return the most that a circuit carries of a load that is plugged in as stated."""
    ratio = portion_on(wiring, circuit, draw.load).ratio
    if ratio and draw.has_excess_failures:
        return 1.0
    cords = cords_of(wiring, draw.load)
    if cords is not None and wiring.has_cords and circuit not in wiring.circuits:
        # A lost PDU is no wrong cord, even where the budget does not allow for it.
        ratio = max(ratio, cords_portion(wiring, circuit, replace(cords, spare_count=None)).ratio)
    return _SHARING_RATIO * ratio


def _with_standby(wiring: Wiring, draw: LoadDraw) -> Range:
    cords = cords_of(wiring, draw.load)
    standby = _STANDBY_VOLT_AMPERES * spare_count(wiring, cords) if cords else 0.0
    return Range(draw.volt_amperes.low, draw.volt_amperes.high + standby)


class _Comparison:
    """The banks, or the lines, of all the rack's PDUs."""

    def __init__(
        self,
        wiring: Wiring,
        kind: CircuitKind,
        draws: Sequence[LoadDraw],
        means: Sequence[MeanCurrent],
    ) -> None:
        circuits = stated_circuits(wiring, kind)
        self._means = means
        self._volts = {circuit: _volts(wiring, circuit) for circuit in circuits}
        # A sleeping supply's current is reactive, so it shows only on a circuit without real load.
        lowest = min(mean.amperes * self._volts[mean.gauge.circuits[0]] for mean in means)
        may_sleep = lowest < 2 * _STANDBY_VOLT_AMPERES * len(draws)
        self._loads = [
            _with_standby(wiring, one) if may_sleep else one.volt_amperes for one in draws
        ]
        self._portions = [
            {circuit: _highest_portion(wiring, circuit, draw) for circuit in circuits}
            for draw in draws
        ]
        self._is_delta = kind is CircuitKind.PHASE and phase_names(wiring) == PAIRS
        """Each circuit is a pair of lines, and so passes two gauges."""
        gauge_count = sum(len(mean.gauge.circuits) for mean in means)
        self._is_complete = gauge_count == len(circuits) * (2 if self._is_delta else 1)
        breaker = wiring.breaker
        factor = min(_POWER_FACTOR_MIN, float((breaker and breaker.power_factor) or 1))
        voltage = min(_VOLTAGE_RATIO_MIN, 1 - float((breaker and breaker.low_voltage_ratio) or 0))
        self._supply_ratio_min = factor * voltage

    def excesses(self) -> Iterator[Contradiction]:
        """Yield each gauge and group that is above its bound by more than the sensors' errors."""
        for group in self._groups():
            inside = self._volt_amperes(group).low
            others = [mean for mean in self._means if mean not in group]
            total = inside + self._volt_amperes(others).high
            circuits = [circuit for mean in group for circuit in mean.gauge.circuits]
            if self._is_delta:
                # The lines total at least the square root of 3 times the pairs' currents.
                bound = _line_sum([self._bound([one], total / math.sqrt(3)) for one in circuits])
            else:
                bound = self._bound(circuits, total)
            if inside > bound and not math.isclose(inside, bound):
                yield Contradiction(group, bound / max(self._volts[one] for one in circuits))

    def _groups(self) -> Iterable[tuple[MeanCurrent, ...]]:
        groups: list[tuple[MeanCurrent, ...]] = [(mean,) for mean in self._means]
        if not self._is_delta:
            groups += (
                tuple(mean for mean in self._means if portions[mean.gauge.circuits[0]])
                for portions in self._portions
            )
        return filter(None, dict.fromkeys(groups))

    def _volt_amperes(self, means: Sequence[MeanCurrent]) -> Range:
        """Return what gauges carry together. Their errors are independent, and partly cancel."""
        total = hidden = 0.0
        errors = []
        for gauge, amperes, sampling_error_amperes in means:
            volts = self._volts[gauge.circuits[0]]
            if amperes <= _THRESHOLD_AMPERES:
                hidden += volts * _THRESHOLD_AMPERES
                continue
            total += volts * amperes
            error_amperes = _SENSOR_RATIO * amperes + _ROUNDING_AMPERES + sampling_error_amperes
            errors.append(volts * error_amperes)
        error = math.hypot(*errors)
        return Range(max(0.0, total - error), total + error + hidden)

    def _bound(self, circuits: Collection[Circuit], measured_total: float) -> float:
        """Return the most volt-amperes, at the nominal voltage, that these circuits carry."""
        loads = [
            (min(1.0, sum(portions[circuit] for circuit in circuits)), load)
            for portions, load in zip(self._portions, self._loads, strict=True)
        ]
        bound = sum(portion * load.high for portion, load in loads) / self._supply_ratio_min
        return min(bound, _highest_part(loads) * measured_total) if self._is_complete else bound


def _highest_part(loads: Sequence[tuple[float, Range]]) -> float:
    """Return the highest mean of the portions, each weighted by any draw within its range."""
    carried = sum(portion * load.low for portion, load in loads)
    total = sum(load.low for _, load in loads)
    for portion, load in sorted(loads, reverse=True):
        if portion > carried / total:
            carried += portion * (load.high - load.low)
            total += load.high - load.low
    return carried / total


def _line_sum(pairs: Sequence[float]) -> float:
    """Add the currents of the pairs that share a line."""
    if len(pairs) == 1:
        return pairs[0]
    first, second = pairs
    return math.sqrt(first**2 + second**2 + 2 * _PAIR_COSINE * first * second)

"""The one forecast of how fast work runs under a budget. No I/O.

Previews, `power capacity`, `power status`, `report` and the metrics all read a `Forecast`, so they
share its definitions. Every speed is relative to the same demand without any limit.
"""

from dataclasses import dataclass, replace
from functools import cached_property
from typing import NamedTuple

from cluster.power.units import WATTS_MAX
from esnode.power.forecast.domain_part import Setting, in_node_watts
from esnode.power.forecast.model import Prediction, work_watts
from esnode.power.forecast.prediction_cache import PredictionCache
from esnode.power.forecast.premises import lifted, with_load, with_meters, without_bursts
from esnode.power.forecast.rack import (
    Demands,
    at_full_load,
    empty_slot_count,
    node_slots,
    predict_rack,
    predict_rack_caps,
    without_reserves,
)

UNKNOWN = Prediction(speed_ratio=None, gpu_watts=None)


class Gain(NamedTuple):
    """A difference in speed, in points: percent of the uncapped speed."""

    points: float
    by_curve: tuple[float, ...]
    """The same difference on each of the measured speed curves."""


def forecast(
    setting: Setting,
    demands: Demands,
    *,
    added: int = 0,
    fixed_setting: Setting | None = None,
    cache: PredictionCache | None = None,
) -> Forecast:
    """Forecast this demand under a budget, with `added` more nodes like the known ones.

    `fixed_setting` replaces `setting` for limits that cannot follow the load. In a row, those can
    count only on the part that the rack gets while all racks are busy.
    """
    return Forecast(
        in_node_watts(setting), demands, added, in_node_watts(fixed_setting or setting), cache
    )


@dataclass(frozen=True)
class Forecast:
    """The speed of some demand under each way of keeping a budget. Build it with `forecast`.

    A speed is computed when it is first read, because that replays the demand. Its values are None
    if no GPU has work, or if no cap can move.
    """

    setting: Setting
    demands: Demands
    added: int
    fixed_setting: Setting
    cache: PredictionCache | None = None

    @cached_property
    def now(self) -> Prediction:
        """Without a budget, so under the site's own GPU limits alone."""
        return self._fixed(self.demands, WATTS_MAX, None)

    @cached_property
    def planned(self) -> Prediction:
        """With esnode, which keeps the site's own GPU limits."""
        return self._traded(self.demands)

    @cached_property
    def lifted(self) -> Prediction:
        """With esnode, and with `power_raise_limits`."""
        return self._traded(lifted(self.demands)) if self._has_site_limits else self.planned

    @cached_property
    def static(self) -> Prediction:
        """With equal, fixed limits that keep the budget even if fans and CPUs draw their most."""
        return self._fixed(self.demands, self.fixed_setting.budget_watts, None)

    @cached_property
    def tuned(self) -> Prediction:
        """With fixed limits that are raised until a fully busy rack's meters read the budget."""
        budget_watts = self.fixed_setting.budget_watts
        return _faster(self._fixed(with_meters(self.demands), budget_watts, WATTS_MAX), self.static)

    @cached_property
    def best_fixed(self) -> Prediction:
        """With the best fixed limits that the site could set by hand, in place of its own.

        Like `tuned`, they are set by the meters and keep no reserve. Under a peak, they keep a
        fully busy rack within the peak, and every minute of this demand within the budget. They
        exceed the budget if demand grows. Without a peak, they are `tuned`.
        """
        if self._has_site_limits:
            return replace(self, demands=lifted(self.demands)).best_fixed
        layout, budget_watts, peak_watts, _ = self.fixed_setting
        if peak_watts is None or not self.has_gpus:
            return self.tuned
        layout, demands = without_reserves(layout, with_meters(self.demands), self.added)
        with_peak = predict_rack(
            layout,
            budget_watts,
            demands,
            self.added,
            peak_watts,
            is_static=True,
            knows_demand=True,
            cache=self.cache,
        )
        return _faster(self.tuned, with_peak)

    def gain(self, of: Prediction | None = None) -> Gain | None:
        """Return the gain over the best fixed limits, by default as `planned`."""
        return gain_over(of or self.planned, self.best_fixed)

    def slowdown_ratio(self, of: Prediction | None = None) -> float | None:
        """Return the part of the uncapped speed that is lost, by default as `planned`."""
        speed_ratio = (of or self.planned).speed_ratio
        return None if speed_ratio is None else max(0.0, 1 - speed_ratio)

    def at_full_load(self, *, fills_slots: bool = True) -> Forecast:
        """Return the forecast with every GPU demanding its maximum, and the empty slots filled."""
        added = (
            max(self.added, empty_slot_count(self.setting.layout)) if fills_slots else self.added
        )
        return replace(self, demands=at_full_load(self.demands), added=added)

    def under(self, setting: Setting) -> Forecast:
        """Return the forecast of the same demand under another budget."""
        return forecast(setting, self.demands, added=self.added, cache=self.cache)

    def with_load(self, load: str) -> Forecast:
        """Return the forecast if every job declared this `load`."""
        return replace(self, demands=with_load(self.demands, load))

    def caps(self) -> dict[str, int]:
        """Return the cap of each known node at the end of the demand, by slot."""
        layout, budget_watts, peak_watts, _ = self.setting
        return predict_rack_caps(layout, budget_watts, self.demands, peak_watts)

    @property
    def has_gpus(self) -> bool:
        """Whether any known node has a GPU with a power limit."""
        return any(node.gpus for node in self.demands.values())

    @property
    def is_idle(self) -> bool:
        """Whether no GPU has work. A node that could not be read may be busy."""
        slots = node_slots(self.setting.layout)
        nodes = [self.demands.get(slot.node_id) for slot in slots if slot.node_id]
        gpus = (gpu for node in nodes if node for gpu in node.gpus)
        return all(nodes) and not any(work_watts(gpu, step) for gpu in gpus for step in gpu.steps)

    @property
    def _has_site_limits(self) -> bool:
        gpus = (gpu for node in self.demands.values() for gpu in node.gpus)
        return any(gpu.ceiling_watts < gpu.highest_watts for gpu in gpus)

    def _traded(self, demands: Demands) -> Prediction:
        if not self.has_gpus:
            return UNKNOWN
        layout, budget_watts, peak_watts, _ = self.setting
        if not self.setting.may_burst:
            demands = without_bursts(demands)
        return predict_rack(layout, budget_watts, demands, self.added, peak_watts, cache=self.cache)

    def _fixed(self, demands: Demands, budget_watts: int, peak_watts: int | None) -> Prediction:
        if not self.has_gpus:
            return UNKNOWN
        layout = self.fixed_setting.layout
        return predict_rack(
            layout, budget_watts, demands, self.added, peak_watts, is_static=True, cache=self.cache
        )


def gain_over(ours: Prediction, theirs: Prediction) -> Gain | None:
    """Return how much faster `ours` is; None if either speed is unknown."""
    if ours.speed_ratio is None or theirs.speed_ratio is None:
        return None
    pairs = zip(ours.curve_speed_ratios, theirs.curve_speed_ratios, strict=True)
    return Gain(
        100 * (ours.speed_ratio - theirs.speed_ratio),
        tuple(100 * (our_speed - their_speed) for our_speed, their_speed in pairs),
    )


def _faster(first: Prediction, second: Prediction) -> Prediction:
    return max(first, second, key=lambda prediction: prediction.speed_ratio or 0.0)

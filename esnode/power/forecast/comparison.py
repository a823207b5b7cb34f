"""Compares traded caps with the static caps that a site would set instead.

`Comparison` predicts the speed of a rack's recorded work for each method and number of nodes. With
*traded* caps, esnode moves power to the nodes that need it. *Static* caps are equal and never move.
"""

from bisect import bisect_left
from collections.abc import Callable
from math import inf

from cluster.power.ledger.commands import SLOTS_MAX
from cluster.power.ledger.layout import Layout
from esnode.model.documents.capacity import Method
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.forecast import UNKNOWN, Forecast, forecast
from esnode.power.forecast.model import Prediction
from esnode.power.forecast.prediction_cache import PredictionCache
from esnode.power.forecast.rack import (
    Demands,
    is_metered,
    node_slots,
    spare_watts,
    thinned,
)

FULL_SPEED_RATIO = 0.95
_ROUGH_GPU_STEPS = 12_000
"""For other numbers of nodes than the present one, of which there are many."""


class Comparison:
    """Predictions for one rack and budget, by method and number of nodes."""

    def __init__(
        self,
        layout: Layout,
        budget_watts: int,
        peak_watts: int | None,
        demands: Demands,
        on_predict: Callable[[int], None] = lambda nodes: None,
        cache: PredictionCache | None = None,
        *,
        burst_peak_watts: float = inf,
    ) -> None:
        self._layout = layout
        self._demands = demands
        self._budget_watts = budget_watts
        self._peak_watts = peak_watts
        self._burst_peak_watts = burst_peak_watts
        self._on_predict = on_predict
        self._cache = cache or PredictionCache()
        self._rough_demands = thinned(demands, _ROUGH_GPU_STEPS)
        self._node_count = len(node_slots(layout))
        self._forecasts: dict[tuple[int, int | None], Forecast] = {}
        self.has_peak = peak_watts is not None

    def predict(self, method: Method, added: int) -> Prediction:
        """Predict `added` more nodes. Gives no values without a needed peak, meter or room."""
        if spare_watts(self._layout, self._budget_watts, added) < 0 or not self._applies(method):
            return UNKNOWN
        if method == "peak":
            return self._forecast(added, self._peak_watts).planned
        if method == "best_fixed":
            return self._forecast(added, self._peak_watts).best_fixed
        strict = self._forecast(added, None)
        if method == "tuned_static":
            return strict.tuned
        return strict.static if method == "static" else strict.planned

    def _forecast(self, added: int, peak_watts: int | None) -> Forecast:
        if (added, peak_watts) not in self._forecasts:
            self._on_predict(self._node_count + added)
            self._forecasts[added, peak_watts] = forecast(
                Setting(self._layout, self._budget_watts, peak_watts, self._burst_peak_watts),
                self._rough_demands if added else self._demands,
                added=added,
                cache=self._cache,
            )
        return self._forecasts[added, peak_watts]

    def _applies(self, method: Method) -> bool:
        if method in ("tuned_static", "best_fixed"):
            return self.has_peak and is_metered(self._demands)
        return self.has_peak or method != "peak"

    def nodes_at_full_speed(self, method: Method) -> int | None:
        """Return the most nodes that reach `FULL_SPEED_RATIO`; None if it cannot apply."""
        if not self._applies(method):
            return None

        def is_too_slow(nodes: int) -> bool:
            return (
                self.predict(method, nodes - self._node_count).speed_ratio or 0
            ) < FULL_SPEED_RATIO

        # A prediction for fewer nodes replays several groups, so stay near the present number.
        present = self._node_count
        if is_too_slow(present):
            fewer = range(present - 1, 0, -1)
            return len(fewer) - count_until(lambda nodes: not is_too_slow(nodes), fewer)
        return present + count_until(is_too_slow, range(present + 1, SLOTS_MAX + 1))


def count_until(is_reached: Callable[[int], bool], values: range) -> int:
    """Count the values before `is_reached` becomes true. The search is quickest if they are few."""
    end = 1
    while end <= len(values) and not is_reached(values[end - 1]):
        end *= 2
    return bisect_left(values, True, end // 2, min(end - 1, len(values)), key=is_reached)

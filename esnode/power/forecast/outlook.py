"""Compares esnode with the static caps that a site would really set, and chooses a set-up.

A capacity report predicts the speed of a rack's recorded work under five *methods*:

- ``static``: fixed, equal GPU limits that add up to the budget.
- ``tuned_static``: fixed limits, raised until a fully busy rack's meters read the budget.
- ``strict``: esnode moves power between nodes, and the caps add up to the budget.
- ``peak``: the same, but the caps add up to a higher *peak*, and the budget bounds the mean draw.
- ``best_fixed``: the highest fixed limits that keep the peak, and the budget for this demand alone.

A node's *reserve* is the power set aside for its parts that cannot be capped, such as fans.
"""

from collections.abc import Callable, Mapping
from functools import partial
from math import inf

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.ledger.commands import SLOTS_MAX
from cluster.power.ledger.layout import Layout
from esnode.model.documents.capacity import Method
from esnode.power.forecast.assumptions import SUPPLY_EFFICIENCY_RATIO
from esnode.power.forecast.calibration import MARGIN_RATIO
from esnode.power.forecast.comparison import Comparison, count_until
from esnode.power.forecast.forecast import Gain, gain_over
from esnode.power.forecast.model import NodeDemand, Prediction
from esnode.power.forecast.prediction_cache import PredictionCache
from esnode.power.forecast.rack import Demands, empty_slot_count

GAIN_POINTS_MIN = 1
"""A smaller difference is within the model's error."""
SPEED_ERROR_POINTS = 3
"""How far a replay of recorded demand can be from its predicted speed, on the same speed curve."""
GROWTH_SPEED_RATIO = 0.98
"""The mean speed at which added nodes are counted, in whole percent as the table shows it."""
_PEAK_RATIOS = (1.05, 1.1, 1.15, 1.2, 1.25)
"""A North American breaker is rated for 1.25 times its continuous load."""
_ENOUGH_RATIO = 0.003
"""A lower peak is proposed if it costs at most this much speed."""


class Outlook(Comparison):
    """A comparison that always has tuned caps, and that proposes a peak if none is given."""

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
        compare = partial(
            Comparison,
            layout,
            budget_watts,
            on_predict=on_predict,
            cache=cache,
            burst_peak_watts=burst_peak_watts,
        )
        if peak_watts is None:
            peak_watts = _propose_peak(
                budget_watts, lambda watts: compare(watts, demands).predict("peak", 0)
            )
        super().__init__(
            layout,
            budget_watts,
            peak_watts,
            demands,
            on_predict,
            cache,
            burst_peak_watts=burst_peak_watts,
        )
        self.layout = layout
        self.demands = demands
        self.peak_watts = peak_watts

    def _applies(self, method: Method) -> bool:
        return True

    def gain(self, ours: Method, theirs: Method) -> Gain | None:
        """Return how much faster the present nodes run; None if either method cannot run them."""
        return gain_over(self.predict(ours, 0), self.predict(theirs, 0))

    def added_nodes(self, method: Method) -> int:
        """Return how many more nodes fit at `GROWTH_SPEED_RATIO`."""

        def is_too_slow(added: int) -> bool:
            return round(self.predict(method, added).speed_ratio or 0, 2) < GROWTH_SPEED_RATIO

        if is_too_slow(0):
            return 0
        room = SLOTS_MAX - len(self.layout.slots) + empty_slot_count(self.layout)
        return count_until(is_too_slow, range(1, room + 1))

    def best_method(self) -> Method | None:
        """Return the set-up that beats tuned caps, if any.

        Those are the best fixed limits that keep the budget whatever the demand. The set-up runs
        the present nodes faster on every curve, or else fits more nodes. A peak wins a tie, because
        a strict budget falls far behind tuned caps once every GPU is busy.
        """

        def is_faster(method: Method) -> bool:
            gain = self.gain(method, "tuned_static")
            return bool(gain and round(gain.points) > GAIN_POINTS_MIN and min(gain.by_curve) > 0)

        def fits_more(method: Method) -> bool:
            return self.added_nodes(method) > self.added_nodes("tuned_static")

        methods: tuple[Method, ...] = ("peak", "strict")
        for wins in (is_faster, fits_more):
            for method in methods:
                if wins(method):
                    return method
        return None


def _propose_peak(budget_watts: int, predict: Callable[[int], Prediction]) -> int:
    """Return the lowest usual peak that is about as fast as the highest.

    If the present load gains nothing from a peak, the highest is returned.
    """

    def speed(watts: int) -> float:
        return predict(watts).speed_ratio or 0.0

    *lower_peaks, peak_watts = (round(ratio * budget_watts) for ratio in _PEAK_RATIOS)
    enough = speed(peak_watts) - _ENOUGH_RATIO
    is_needed = speed(budget_watts) < enough - 0.01 * GAIN_POINTS_MIN
    while is_needed and lower_peaks and speed(lower_peaks[-1]) >= enough:
        peak_watts = lower_peaks.pop()
    return peak_watts


def unused_reserve_watts(node: NodeDemand) -> int:
    """Return how far calibration would lower a node's floor, if its meter's line holds."""
    if node.meter is None or not node.gpus:
        return 0
    base, slope = node.meter
    at_lowest = node.lowest_watts - base - slope * sum(gpu.lowest_watts for gpu in node.gpus)
    at_highest = node.highest_watts - base - slope * sum(gpu.highest_watts for gpu in node.gpus)
    unused = min(at_lowest, at_highest)
    # A calibration adds a margin to the reserve that it measures.
    gpus_watts = sum(gpu.lowest_watts for gpu in node.gpus) / SUPPLY_EFFICIENCY_RATIO
    unused -= MARGIN_RATIO * max(0.0, node.lowest_watts - gpus_watts - unused)
    return int(unused) if unused > 0.01 * node.highest_watts else 0


def calibrated(layout: Layout, demands: Demands, uncalibrated: Demands) -> tuple[Layout, Demands]:
    """Return the rack after its `uncalibrated` nodes have given up their unused reserve."""
    freed_watts = {key: unused_reserve_watts(demands[key]) for key in uncalibrated}
    return with_lower_reserves(layout, demands, freed_watts)


def with_lower_reserves(
    layout: Layout, demands: Demands, freed_watts: Mapping[NodeId, int]
) -> tuple[Layout, Demands]:
    """Return the rack after these nodes' reserves have fallen by these inlet watts."""
    nodes = dict(demands)
    slots = list(layout.slots)
    for index, slot in enumerate(slots):
        if slot.node_id is not None and slot.node_id in freed_watts:
            node = nodes[slot.node_id]
            watts = freed_watts[slot.node_id]
            slots[index] = replace(slot, floor_watts=slot.floor_watts - watts)
            nodes[slot.node_id] = replace(
                node,
                lowest_watts=node.lowest_watts - watts,
                highest_watts=node.highest_watts - watts,
                unthrottled_watts=inf if watts else node.unthrottled_watts,
            )
    return replace(layout, slots=tuple(slots)), nodes

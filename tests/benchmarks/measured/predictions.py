"""Computes what `esnode power capacity` would predict for a benchmark case.

Its input is one reading of each uncapped GPU every 5 s.
"""

from typing import NamedTuple

from esnode.drivers.simulated.parts import H100
from esnode.power.forecast.calibration import other_draw
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.forecast import forecast
from esnode.power.forecast.prediction_cache import PredictionCache
from esnode.sdk.forecast.demand import NodeReading
from esnode.sdk.forecast.strict_budget import StatedGain, strict_cost
from simulations.power.trace_node import inlet_watts
from tests.benchmarks.capacity import recorded_demand
from tests.benchmarks.fixed_limits import layout_of


class Predicted(NamedTuple):
    """The predicted slowdowns and gains in speed, for each configuration of esnode."""

    slowdowns: dict[str, float]
    gains: dict[str, StatedGain]
    """The predicted gains in speed over a budget without a peak and without a calibration."""


def _metered_other_draw(node):
    rows = zip(*(gpu.steps for gpu in node.gpus), strict=True)
    totals = (sum(step.watts for step in row) for row in rows)
    readings = {
        5000 * index: (watts, inlet_watts(watts, len(node.gpus)))
        for index, watts in enumerate(totals)
    }
    return other_draw(readings, sum(gpu.highest_watts for gpu in node.gpus))


def predict(case) -> Predicted:
    uncapped = case.fixed(H100.limit_max_watts)
    nodes = {
        name: recorded_demand(case.trace, uncapped, gpus) for name, gpus in case.trace.nodes.items()
    }
    cache = PredictionCache()
    strict = Setting(layout_of(nodes), case.budget_watts)
    settings = {"strict": strict, "peak": strict._replace(peak_watts=case.peak_watts)}
    slowdowns = {
        set_up: 100 * forecast(setting, nodes, cache=cache).slowdown_ratio()
        for set_up, setting in settings.items()
    }
    readings = {
        name: NodeReading(
            name=name,
            demand=node,
            source="history",
            is_calibrated=False,
            other_draw=_metered_other_draw(node),
        )
        for name, node in nodes.items()
    }
    cost = strict_cost(strict, readings, case.peak_watts, cache)
    gains = {"calibrated": cost.calibration_gain, "peak": cost.peak_gain} if cost else {}
    return Predicted(slowdowns, {set_up: gain for set_up, gain in gains.items() if gain})

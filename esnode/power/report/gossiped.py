"""Predicts a budget's effect on the present load from gossip alone, for a rack in shadow mode.

In *shadow mode*, a rack has a power budget, but its agents write no limits. The status then shows
the caps and the slowdown that enforcement would bring.

Gossip lacks the GPUs' ranges, so every GPU is assumed to have the range of this node's.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.ledger.layout import Layout
from cluster.status.model import GpuDigest, NodeState
from esnode.model.documents.verdict import VerdictPrediction
from esnode.model.readings.limits import LimitRange
from esnode.model.readings.snapshot import Snapshot
from esnode.model.speed_curves import LOAD_CURVES, Points
from esnode.power.forecast.declared_work import DeclaredWork
from esnode.power.forecast.demand import GpuSample, fit_meter
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.forecast import Forecast, forecast, gain_over
from esnode.power.forecast.model import DemandStep, GpuDemand, NodeDemand
from esnode.power.forecast.rack import Demands, node_slots
from esnode.power.forecast.uncapped_draw import UncappedDraws
from esnode.power.report.held_demand import demand_steps


class ShadowEffect(NamedTuple):
    """What enforcement would cost and gain, as parts of the uncapped speed."""

    slowdown_ratio: float
    gain_ratio: float
    """Over the site's limits or, if there are none, over static equal caps."""
    gain_over_fixed_ratio: float
    """Over the best fixed limits."""


@dataclass(frozen=True)
class ShadowRack:
    """A rack's budget and present demand."""

    layout: Layout
    budget_watts: int
    peak_watts: int | None
    demands: Demands
    default_watts: float
    """The vendor's default limit of a GPU. A lower limit counts as set by the site."""

    def forecast(self) -> Forecast:
        """Return the forecast of the present demand."""
        return self._forecast

    @cached_property
    def _forecast(self) -> Forecast:
        return forecast(Setting(self.layout, self.budget_watts, self.peak_watts), self.demands)

    def caps(self) -> dict[str, int]:
        """Return each known node's cap, by slot."""
        return self.forecast().caps()

    def prediction(self) -> VerdictPrediction | None:
        """Return the caps and the slowdown, as a verdict has them; None if no node is known."""
        if not (caps := self.caps().values()):
            return None
        slowdown = self._forecast.slowdown_ratio(self._forecast.planned)
        return {
            "slowdown_ratio": None if slowdown is None else round(slowdown, 4),
            "lowest_cap_watts": min(caps),
            "highest_cap_watts": max(caps),
        }

    def effects(self) -> dict[str, ShadowEffect]:
        """Return the effect with the site's limits `kept` and `lifted`; empty without work."""
        expected = self.forecast()
        is_limited = any(
            gpu.ceiling_watts < self.default_watts
            for node in self.demands.values()
            for gpu in node.gpus
        )
        baseline = expected.now if is_limited else expected.static
        cases = {"kept": expected.planned}
        if is_limited:
            cases["lifted"] = expected.lifted
        effects = {}
        for name, prediction in cases.items():
            slowdown = expected.slowdown_ratio(prediction)
            gain = gain_over(prediction, baseline)
            over_fixed = expected.gain(prediction)
            if slowdown is not None and gain is not None and over_fixed is not None:
                ratios = (slowdown, gain.points / 100, over_fixed.points / 100)
                effects[name] = ShadowEffect(*(round(ratio, 4) for ratio in ratios))
        return effects


def with_demands(
    gpus: Sequence[GpuDigest],
    snapshot: Snapshot,
    draws: UncappedDraws,
    declared: Mapping[str, DeclaredWork],
) -> tuple[GpuDigest, ...]:
    """Add what peers need for a forecast to the digests of a snapshot's GPUs."""
    described = []
    for gpu, state in zip(gpus, snapshot.gpus, strict=False):
        work = declared.get(state.uuid, DeclaredWork())
        highest_watts = state.reading.power_limit_max_watts if state.reading else None
        ratio = draws.ratio(state.uuid)
        watts = ratio * highest_watts if ratio and highest_watts else work.expected_watts
        load = work.load if work.load in LOAD_CURVES else ""
        described.append(replace(gpu, uncapped_draw_watts=watts, load=load))
    return tuple(described)


def gossiped_demands(
    layout: Layout, states: Mapping[NodeId, NodeState], gpu: LimitRange, curve: Points
) -> Demands:
    """Return the demand of each node that reports all its GPUs, and whose GPUs fit the range.

    Gossip does not carry a GPU's range of limits, so every GPU is assumed to have the range `gpu`.
    """
    demands = {}
    members = {slot.node_id for slot in node_slots(layout)}
    for node_id, state in states.items():
        lowest = state.power_lowest_watts
        highest = state.power_highest_watts
        draw = state.power_draw_watts
        samples = [
            GpuSample(reported.power_draw_watts, reported.power_cap_watts)
            for reported in state.gpus
            if reported.power_draw_watts is not None and reported.power_cap_watts
            if gpu.minimum_watts <= reported.power_cap_watts <= gpu.maximum_watts
        ]
        has_all_gpus = bool(samples) and len(samples) == len(state.gpus)
        if not (node_id in members and lowest and highest and has_all_gpus):
            continue
        meter = None
        if draw and not state.is_power_draw_estimated:
            meter = fit_meter([sum(sample.draw_watts for sample in samples)], [draw])
        demands[node_id] = NodeDemand(
            floor_watts=lowest,
            lowest_watts=lowest,
            highest_watts=highest,
            gpus=tuple(
                GpuDemand(
                    lowest_watts=gpu.minimum_watts,
                    highest_watts=gpu.maximum_watts,
                    steps=[_present_step(sample, reported, gpu.maximum_watts)],
                    ceiling_watts=sample.limit_watts,
                )
                for sample, reported in zip(samples, state.gpus, strict=True)
            ),
            meter=meter,
            speed_curve=curve,
        )
    return demands


def _present_step(sample: GpuSample, reported: GpuDigest, highest_watts: int) -> DemandStep:
    (step,) = demand_steps([sample], [0], highest_watts, reported.uncapped_draw_watts)
    return step._replace(load=reported.load)

"""Replays per-GPU demand against a rack's slots and budget.

This is the model behind `esnode power capacity` and the previews of budget changes. A node's
*floor* is the power that the budget always reserves for it, and the *shared watts* are what remains
above all floors. With a *peak*, the caps may total more than the budget, which then bounds the
metered mean. Node figures are at the *inlet*, so they include fans and supply losses.

At each *step* of the recorded demand, every GPU starts from its *base*, the limit that its node's
floor pays for. The *pool*, the shared watts converted to GPU watts, is then divided by max-min
fairness, as the agents would. A raise takes time, so the first part of a step runs under the
previous step's limits. Under a peak, the draw is also held to what the minute's account allows. A
speed curve turns the part of each job's demand that is met into its speed.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import accumulate, islice, pairwise, repeat
from math import inf
from operator import add, sub
from statistics import fmean, median
from typing import NamedTuple

from cluster.base.structs import dataclass, replace
from cluster.power.minute_account import Member, pool_repayable_watts
from cluster.power.regulator import BUSY_ROOM_RATIO_MIN, SLACK_RATIO_MAX
from cluster.power.units import WATTS_MAX
from esnode.model.interpolation import interpolate
from esnode.model.speed_curves import DEFAULT, LOAD_CURVES, MEASURED, Points
from esnode.power.forecast.assumptions import IDLE_RATIO
from esnode.power.forecast.bursts import allowed_excess, shows_bursts
from esnode.power.forecast.elementwise import at_least, at_most, maxima, minima
from esnode.power.forecast.hold_rule import held_demand
from esnode.power.forecast.thinned_steps import record_of
from esnode.power.forecast.work_tally import WorkTally

SPEED_CURVE = DEFAULT


class DemandStep(NamedTuple):
    """One GPU at one instant."""

    watts: float
    """The draw without a cap."""
    expected_watts: float
    """The demand that the agent would hold. Limits follow this, and not the present draw."""
    job: str = ""
    """GPUs of one job run at the pace of the slowest. Empty for an independent GPU."""
    has_process: bool = False
    recent_watts: float | None = None
    """The demand that the agent would hold under a peak. None if it equals `expected_watts`."""
    late_ratio: float = 0.0
    """The part of this step that passes before watts from other nodes arrive."""
    seconds: float = 0.0
    """The time since the previous reading; 0 for the first reading, and after a gap."""
    load: str = ""
    """The job's `load`, if that selects a speed curve of its own."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuDemand:
    """A GPU's range of limits, and its demand over time."""

    lowest_watts: float
    highest_watts: float
    steps: Sequence[DemandStep]
    reserve_watts: float = 0.0
    """The serving reserve: the least demand that the agent plans for."""
    peak_reserve_watts: float = 0.0
    """The same under a peak, where peers can draw what the GPU leaves unused."""
    ceiling_watts: float = inf
    """A limit that the site has set, and that a budget does not raise."""
    is_reserve_off: bool = False
    """The GPU gives up its watts in pauses, and so keeps no tuned cap under a peak."""


class MeterLine(NamedTuple):
    """A node's metered draw as a linear function of the draw of its GPUs."""

    base_watts: float
    slope: float


class BudgetPart(NamedTuple):
    """A node's equal part of one budget, at the inlet."""

    domain: str
    caps_watts: float
    mean_watts: float
    """Infinite without a peak."""
    may_burst: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeDemand:
    """A node's range of caps at the inlet, and its GPUs."""

    floor_watts: float
    """The power that the budget always reserves for the node."""
    lowest_watts: float
    """The node's cap with every GPU at its minimum limit."""
    highest_watts: float
    """The node's cap with every GPU at its maximum limit."""
    gpus: tuple[GpuDemand, ...]
    meter: MeterLine | None = None
    """None if neither the node nor its rack has a power meter."""
    speed_curve: Points = ()
    """The node's `power_speed_curve`. It counts if all nodes have the same."""
    unthrottled_watts: float = inf
    """A cap that covers the limits of the node's superchips, and so lowers no GPU's limit."""
    budget_parts: tuple[BudgetPart, ...] = ()
    """The budgets that cover the node besides the predicted one, such as the racks of a row."""
    may_burst: bool = True
    """Whether the node may join its peers in a burst above their budget, under a peak."""

    @property
    def gpu_range_watts(self) -> float:
        """How far the sum of the GPUs' limits can move."""
        return sum(gpu.highest_watts - gpu.lowest_watts for gpu in self.gpus)

    @property
    def feedback_line(self) -> MeterLine:
        """The draw that the node holds under a peak. Without a meter, it has the whole reserve."""
        if self.meter is not None:
            return self.meter
        span_watts = self.gpu_range_watts
        slope = 1.0
        if span_watts:
            slope = max(1.0, (self.highest_watts - self.lowest_watts) / span_watts)
        lowest_watts = sum(gpu.lowest_watts for gpu in self.gpus)
        return MeterLine(self.lowest_watts - slope * lowest_watts, slope)


@dataclass(frozen=True, slots=True, kw_only=True)
class Prediction:
    """The expected effect of a budget. Values are None if no GPU has work, or no cap can move."""

    speed_ratio: float | None
    """Work done, relative to the same demand without caps."""
    gpu_watts: float | None
    """Mean draw of the working GPUs, weighted by their work."""
    curve_speed_ratios: tuple[float, ...] = ()
    """The speed on each of the measured curves."""
    busiest_speed_ratio: float | None = None
    """The speed in the twentieth of the time with the highest demand."""
    worst_job_speed_ratio: float | None = None
    """The speed of the slowest job. A GPU without a known job counts as one."""


class _Allocation(NamedTuple):
    """Each GPU's demand at one step, the limit that it asks for, and the limit that it gets."""

    steps: Sequence[DemandStep]
    asked: list[float]
    limits: list[float]


class _StepLimits(NamedTuple):
    """The most that each GPU may draw during one step."""

    settled: Sequence[float]
    early: Sequence[float] = ()
    """The limits before the raises of this step have arrived."""
    early_ratio: float = 0.0
    """The part of the step that runs under `early`."""

    def of_columns(self, columns: Sequence[int]) -> _StepLimits:
        """Return the limits of some of the GPUs."""
        early = [self.early[column] for column in columns] if self.early else ()
        return _StepLimits([self.settled[column] for column in columns], early, self.early_ratio)


def work_watts(gpu: GpuDemand, step: DemandStep) -> float:
    """Return the part of a GPU's demand that does work."""
    watts = step.watts - IDLE_RATIO * gpu.highest_watts
    return watts if watts > 0.0 else 0.0


def predict(
    nodes: Sequence[NodeDemand],
    shared_watts: float,
    metered_watts: float = inf,
    *,
    is_static: bool = False,
    knows_demand: bool = False,
) -> Prediction:
    """Predict the speed of nodes that trade `shared_watts` above their floors.

    Under a peak, `metered_watts` also bounds the total of the nodes' feedback lines. With
    `is_static`, the limits never move from the values that a fully busy rack would have. With
    `knows_demand` as well, they keep `metered_watts` only in each minute of this demand.
    """
    if _is_stuck(nodes) and any(node.gpu_range_watts for node in nodes):
        return Prediction(speed_ratio=None, gpu_watts=None)
    if is_static:
        limits = fixed_limits(nodes, shared_watts, metered_watts, knows_demand=knows_demand)
        count = max((len(gpu.steps) for node in nodes for gpu in node.gpus), default=0)
        return score(nodes, repeat(_StepLimits(limits), count))
    return score(nodes, limits_at_each_step(nodes, shared_watts, metered_watts))


def _is_stuck(nodes: Sequence[NodeDemand]) -> bool:
    """Whether no node's cap has any room to move."""
    return all(node.highest_watts <= node.lowest_watts for node in nodes if node.gpus)


class _Budget:
    """One budget over some of the GPUs."""

    def __init__(
        self,
        nodes: Sequence[NodeDemand],
        columns: Sequence[int],
        shared_watts: float,
        metered_watts: float,
    ) -> None:
        nodes, shared_watts = _with_reachable_floors(nodes, shared_watts)
        self._nodes = nodes
        self._shared_watts = shared_watts
        self._metered_watts = metered_watts
        self.columns = columns
        """The positions of this budget's GPUs among all GPUs."""
        gpus = [gpu for node in nodes for gpu in node.gpus]
        self._gpus = gpus
        self._lowest = [gpu.lowest_watts for gpu in gpus]
        self._highest = [gpu.highest_watts for gpu in gpus]

        # `_bases` are the GPUs' limits at their nodes' floors, and `_pool` the watts to add to
        # them.
        self._bases = [limit_at_floor(node, gpu) for node in nodes for gpu in node.gpus]
        self._pool: float = 0.0 if _is_stuck(nodes) else shared_watts * gpu_watts_ratio(nodes)
        needed_watts = sum(node.unthrottled_watts - node.floor_watts for node in nodes if node.gpus)
        if shared_watts >= needed_watts:  # the modules' own limits bind first
            self._pool = sum(gpu.highest_watts for gpu in gpus)
        self._metered_pool = _metered_pool(nodes, metered_watts)
        self._regulated_pool = _metered_pool(nodes, _regulated_watts(nodes, metered_watts))
        self.tuned = None
        """Under a peak, the equal limits at which a fully busy rack meters its budget."""
        if metered_watts < inf:
            equal = _equal_limits(gpus, self._bases, self._pool)
            ceiling = water_level(equal, self._metered_pool)
            self.tuned = [min(limit, ceiling) for limit in equal]

    def lower(
        self, limits: list[float], all_steps: Sequence[DemandStep], position: int
    ) -> list[float]:
        """Lower the limits of this budget's GPUs until it holds, and return what they asked for.

        `position` is that of the steps in the whole record.
        """
        steps = [all_steps[column] for column in self.columns]
        ceilings = [limits[column] for column in self.columns]
        asked = wanted_limits(self._gpus, steps, self.tuned or [None] * len(steps))
        allocated = _fill(self._bases, asked, self._highest, self._pool, ceilings)
        level = inf
        if self._metered_pool < inf:
            draws = minima([step.watts for step in steps], allocated)
            level = water_level(draws, self._burst_pools.get(position, self._regulated_pool))
        self._apply(limits, allocated, level)
        return asked

    @cached_property
    def _burst_pools(self) -> dict[int, float]:
        """What the GPUs may draw during bursts and their repayment, by position in the record.

        This reads the whole record, because sampled steps do not show how long a burst lasts.
        """
        nodes = self._nodes
        if not self._gpus or self._metered_watts <= 0:
            return {}
        if not all(node.may_burst for node in nodes):
            return {}
        records = [record_of(gpu.steps).steps for gpu in self._gpus]
        if not any(shows_bursts(step.seconds) for step in records[0]):
            return {}

        # However high the peak is, the caps exceed the budget by at most the highest slack.
        floors_watts = sum(node.floor_watts for node in nodes)
        slack_watts = (1 + SLACK_RATIO_MAX) * self._metered_watts - floors_watts
        limits_watts = sum(self._bases) + min(self._pool, slack_watts * gpu_watts_ratio(nodes))
        if limits_watts <= self._regulated_pool:
            return {}
        totals = (self._free_draw(steps, limits_watts) for steps in zip(*records, strict=True))

        budget_gpu_watts = self._metered_watts / _mean_slope(nodes)
        asked = (
            (step.seconds, (watts - self._regulated_pool) / budget_gpu_watts)
            for step, watts in zip(records[0], totals, strict=True)
        )
        repayable_ratio = _repayable_ratio(nodes, self._shared_watts, self._metered_watts)
        highest_ratio = (limits_watts - self._regulated_pool) / budget_gpu_watts
        return {
            position: self._regulated_pool + ratio * budget_gpu_watts
            for position, ratio in enumerate(allowed_excess(asked, repayable_ratio, highest_ratio))
        }

    def _free_draw(self, steps: Sequence[DemandStep], limits_watts: float) -> float:
        """Estimate what the GPUs draw if only the sum of their limits is bounded.

        A paused GPU keeps a limit that no other can use. Allocating every step would take too long.
        """
        assert self.tuned is not None
        demand_watts = 0.0
        for gpu, step, tuned_watts in zip(self._gpus, steps, self.tuned, strict=True):
            watts = step.watts
            demand_watts += watts if watts < gpu.ceiling_watts else gpu.ceiling_watts
            if watts < tuned_watts and step.has_process and not gpu.is_reserve_off:
                limits_watts -= tuned_watts - watts
        return min(demand_watts, limits_watts)

    def lower_fixed(self, limits: list[float], *, knows_demand: bool) -> None:
        """Lower fixed limits until the budget holds at full load, or else for the known demand."""
        ceilings = [limits[column] for column in self.columns]
        busy = _busy_steps(self._gpus)
        allocated = _allocate(self._gpus, self._bases, busy, self._pool, self.tuned, ceilings)
        if knows_demand and self._metered_pool < inf:
            level = _level_for_every_minute(self._gpus, allocated, self._metered_pool)
        else:
            level = water_level(allocated, self._metered_pool)
        self._apply(limits, allocated, level)

    def _apply(self, limits: list[float], allocated: Sequence[float], level: float) -> None:
        if level < inf:
            allocated = minima(allocated, at_least(self._lowest, level))
        for column, limit in zip(self.columns, allocated, strict=True):
            if limit < limits[column]:
                limits[column] = limit


def _budgets(
    nodes: Sequence[NodeDemand], shared_watts: float, metered_watts: float
) -> list[_Budget]:
    """Return all budgets, the smallest first: a row shares only what its racks can use."""
    members: defaultdict[str, list[tuple[NodeDemand, range, BudgetPart]]] = defaultdict(list)
    gpus_count = 0
    for node in nodes:
        columns = range(gpus_count, gpus_count + len(node.gpus))
        gpus_count += len(node.gpus)
        for part in node.budget_parts:
            members[part.domain].append((node, columns, part))
    budgets = [
        _Budget(
            [
                replace(node, may_burst=node.may_burst and part.may_burst)
                for node, _, part in entries
            ],
            [column for _, columns, _ in entries for column in columns],
            max(0.0, sum(part.caps_watts - node.floor_watts for node, _, part in entries)),
            sum(part.mean_watts for _, _, part in entries),
        )
        for entries in members.values()
    ]
    budgets.append(_Budget(nodes, range(gpus_count), shared_watts, metered_watts))
    return sorted(budgets, key=lambda budget: len(budget.columns))


def fixed_limits(
    nodes: Sequence[NodeDemand], shared_watts: float, metered_watts: float, *, knows_demand: bool
) -> list[float]:
    """Return equal limits that never move: the baseline of forecasts and of the benchmarks."""
    limits = [gpu.ceiling_watts for node in nodes for gpu in node.gpus]
    for budget in _budgets(nodes, shared_watts, metered_watts):
        budget.lower_fixed(limits, knows_demand=knows_demand)
    return limits


def _level_for_every_minute(
    gpus: Sequence[GpuDemand], limits: Sequence[float], pool: float
) -> float:
    """Return the highest common limit at which the GPUs draw at most `pool` in every minute.

    This reads the whole record, because the busiest minute may lie between the sampled steps.
    """
    records = [record_of(gpu.steps).steps for gpu in gpus]
    if not records or sum(limits) <= pool:
        return inf
    draws = [
        at_most([step.watts for step in record], limit)
        for record, limit in zip(records, limits, strict=True)
    ]
    rows = list(zip(*draws, strict=True))
    interval_seconds = median([step.seconds for step in records[0] if step.seconds] or [60])
    count = min(len(records[0]), max(1, round(60 / interval_seconds)))
    level = inf
    # Fit the busiest minute. Under that lower level, another minute may be the busiest.
    while True:
        totals = [0.0, *accumulate(sum(at_most(row, level)) for row in rows)]
        minutes = [end - start for start, end in zip(totals, totals[count:], strict=False)]
        first = minutes.index(max(minutes))
        busiest = [watts for row in rows[first : first + count] for watts in row]
        fitting = water_level(busiest, count * pool)
        if fitting >= level:
            return level
        level = fitting


def limits_at_each_step(
    nodes: Sequence[NodeDemand], shared_watts: float, metered_watts: float
) -> Iterator[_StepLimits]:
    """Yield the most that each GPU may draw, at each step of the demand."""
    gpus = [gpu for node in nodes for gpu in node.gpus]
    budgets = _budgets(nodes, shared_watts, metered_watts)
    tuned = _lowest_tuned_limits(budgets, len(gpus))
    ceilings = [gpu.ceiling_watts for gpu in gpus]
    delay = _RaiseDelay(nodes, tuned)

    def allocation_for(steps: Sequence[DemandStep], position: int) -> _Allocation:
        limits = ceilings.copy()
        for budget in budgets:
            asked = budget.lower(limits, steps, position)
        if len(budgets) > 1:  # each has its own tuned caps
            asked = wanted_limits(gpus, steps, tuned)
        return _Allocation(steps, asked, limits)

    records = [record_of(gpu.steps) for gpu in gpus]
    positions = records[0].positions if records else ()
    before = before_position = None
    for position, *steps in zip(positions, *(gpu.steps for gpu in gpus), strict=True):
        after = allocation_for(steps, position)
        late_ratio = max([step.late_ratio for step in steps]) if position else 0.0
        if late_ratio:
            if before is None or before_position != position - 1:  # thinning left that step out
                skipped = [record.steps[position - 1] for record in records]
                before = allocation_for(skipped, position - 1)
            yield _StepLimits(after.limits, delay.early_limits(before, after), late_ratio)
        else:
            yield _StepLimits(after.limits)
        before, before_position = after, position


def _lowest_tuned_limits(budgets: Sequence[_Budget], gpu_count: int) -> list[float | None]:
    """Return each GPU's tuned cap under all its budgets; None if none of them has a peak."""
    lowest: list[float | None] = [None] * gpu_count
    for budget in budgets:
        for column, watts in zip(budget.columns, budget.tuned or (), strict=False):
            lowest[column] = min(watts, lowest[column] or inf)
    return lowest


class _RaiseDelay:
    """The limits while watts are on their way between the nodes."""

    def __init__(self, nodes: Sequence[NodeDemand], tuned: Sequence[float | None]) -> None:
        gpus = [gpu for node in nodes for gpu in node.gpus]
        self._tuned = [
            None if gpu.is_reserve_off else watts for gpu, watts in zip(gpus, tuned, strict=True)
        ]
        self._lowest = [gpu.lowest_watts for gpu in gpus]
        self._highest = [gpu.highest_watts for gpu in gpus]
        self._reachable = [min(gpu.highest_watts, gpu.ceiling_watts) for gpu in gpus]
        edges = accumulate((len(node.gpus) for node in nodes), initial=0)
        self._node_columns = [slice(start, end) for start, end in pairwise(edges)]

    def early_limits(self, before: _Allocation, after: _Allocation) -> list[float]:
        """Return the limits at the start of the step `after`.

        A job resumes at its previous limit. Under a peak, a job that keeps its reserve can count
        only on the limit that it had asked for, which is at least the tuned cap.
        """
        limits = self._divided_caps(before, after)
        for column, (step, asked_watts, resumed_watts, tuned_watts) in enumerate(
            zip(before.steps, before.asked, before.limits, self._tuned, strict=True)
        ):
            if tuned_watts is not None:
                if resumed_watts > asked_watts:
                    resumed_watts = asked_watts
                if resumed_watts < tuned_watts:
                    resumed_watts = tuned_watts
            if resumed_watts < limits[column] and step.has_process:
                limits[column] = resumed_watts
        return limits

    def _divided_caps(self, before: _Allocation, after: _Allocation) -> list[float]:
        """A node that gives watts has lowered its cap. A receiver still divides what it had."""
        used = minima(before.limits, maxima(self._lowest, before.asked))
        limits = after.limits.copy()
        for own in self._node_columns:
            cap_watts = _dependable_watts(
                sum(before.limits[own]), sum(used[own]), sum(self._reachable[own])
            )
            if cap_watts < sum(limits[own]):
                lowest = self._lowest[own]
                pool = cap_watts - sum(lowest)
                limits[own] = _fill(lowest, after.asked[own], self._highest[own], pool, limits[own])
        return limits


def _dependable_watts(limits_watts: float, used_watts: float, reachable_watts: float) -> float:
    """Return the sum of a node's limits that a rise in its demand can count on.

    Agents spread spare watts late, and lose them to any burst elsewhere. Those watts therefore
    count in proportion to how plentiful they are: in full once every GPU is at its maximum.
    """
    spare_watts = limits_watts - used_watts
    room_watts = reachable_watts - used_watts
    if spare_watts >= room_watts:
        return limits_watts
    return used_watts + spare_watts * spare_watts / room_watts


def score(nodes: Sequence[NodeDemand], limits_by_step: Iterable[_StepLimits]) -> Prediction:
    """Return the speed of the nodes' work under these limits.

    A GPU's *work* in a step is its demand above the idle draw, and weights the GPU in the results.
    """
    gpus = [gpu for node in nodes for gpu in node.gpus]
    curves = {node.speed_curve for node in nodes if node.gpus}

    # The site's own speed curve applies only if all nodes have the same one.
    site_curve = curves.pop() if len(curves) == 1 else ()
    tally = WorkTally(site_curve or SPEED_CURVE)
    weighted_draw = 0.0
    all_steps = zip(*(gpu.steps for gpu in gpus), strict=True)
    for steps, (settled, early, early_ratio) in zip(all_steps, limits_by_step, strict=True):
        if early == settled:
            early_ratio = 0.0
        for limits, time_ratio in ((early, early_ratio), (settled, 1 - early_ratio)):
            if time_ratio:
                weighted_draw += _add_work(tally, gpus, steps, limits, time_ratio)
        tally.end_step()
    if not tally.work:
        return Prediction(speed_ratio=None, gpu_watts=None)
    return Prediction(
        speed_ratio=tally.speed_ratio(site_curve or SPEED_CURVE),
        gpu_watts=weighted_draw / tally.work,
        curve_speed_ratios=tuple(
            tally.speed_ratio(site_curve or curve) for curve in MEASURED.values()
        ),
        busiest_speed_ratio=tally.busiest_speed_ratio,
        worst_job_speed_ratio=tally.worst_job_speed_ratio,
    )


def _add_work(
    tally: WorkTally,
    gpus: Sequence[GpuDemand],
    steps: Sequence[DemandStep],
    limits: Sequence[float],
    time_ratio: float,
) -> float:
    """Tally the work of a part of one step, and return the GPUs' draw times their work."""
    weighted_draw = 0.0
    # By job: its work, and the smallest fraction of demand that any of its GPUs may draw.
    jobs: dict[str | int, tuple[float, float]] = {}
    own_speeds: dict[str | int, float] = {}
    for index, step in enumerate(steps):
        watts = step.watts
        work = time_ratio * (watts - IDLE_RATIO * gpus[index].highest_watts)
        if work <= 0.0:
            continue
        draw = watts if watts < limits[index] else limits[index]
        served = draw / watts
        weighted_draw += work * draw
        # A job runs at the pace of its slowest GPU. A GPU without a job stands alone.
        job = step.job or index
        if job in jobs:
            total, least = jobs[job]
            jobs[job] = total + work, served if served < least else least
        else:
            jobs[job] = work, served
        if step.load in LOAD_CURVES:
            own_speeds[job] = min(gpu_speed(gpus[index], step, draw), own_speeds.get(job, 1.0))
    for job, speed in own_speeds.items():
        work, _ = jobs.pop(job)
        tally.add_at_speed(job, work, speed)
    tally.add(jobs)
    return weighted_draw


def gpu_speed(gpu: GpuDemand, step: DemandStep, limit: float, site_curve: Points = ()) -> float:
    """Return the speed of one GPU's work under a limit."""
    if limit >= step.watts:
        return 1.0
    if curve := LOAD_CURVES.get(step.load):
        return curve.work_ratio(limit / gpu.highest_watts)
    return interpolate(site_curve or SPEED_CURVE, limit / step.watts)


def predict_caps(
    nodes: Sequence[NodeDemand],
    shared_watts: float,
    *,
    has_peak: bool = False,
    metered_watts: float = inf,
) -> list[float]:
    """Return each node's cap at the last step of the demand, as `predict` allocates."""
    nodes, shared_watts = _with_reachable_floors(nodes, shared_watts)
    gpus = [gpu for node in nodes for gpu in node.gpus]
    bases = [limit_at_floor(node, gpu) for node in nodes for gpu in node.gpus]

    # `ratio` converts a node's watts into watts of GPU limits; the last line converts them back.
    if not (ratio := gpu_watts_ratio(nodes)):
        return [node.floor_watts for node in nodes]
    pool = shared_watts * ratio
    tuned = None
    if has_peak:
        equal = _equal_limits(gpus, bases, pool)
        ceiling = water_level(equal, _metered_pool(nodes, metered_watts))
        tuned = [min(limit, ceiling) for limit in equal]
    limits = _allocate(gpus, bases, [gpu.steps[-1] for gpu in gpus], pool, tuned)
    # Each node takes the raises of its own GPUs from this iterator.
    raises = (limit - base for limit, base in zip(limits, bases, strict=True))
    return [node.floor_watts + sum(islice(raises, len(node.gpus))) / ratio for node in nodes]


def _with_reachable_floors(
    nodes: Sequence[NodeDemand], shared_watts: float
) -> tuple[Sequence[NodeDemand], float]:
    """Raise each floor to its node's lowest cap, and take the difference from the shared watts."""
    missing_watts = sum(max(0.0, node.lowest_watts - node.floor_watts) for node in nodes)
    raised = [replace(node, floor_watts=max(node.floor_watts, node.lowest_watts)) for node in nodes]
    return raised, max(0.0, shared_watts - missing_watts)


def gpu_watts_ratio(nodes: Sequence[NodeDemand]) -> float:
    """Return the GPU watts that one watt of cap buys; 0 if no cap can move."""
    node_range = sum(node.highest_watts - node.lowest_watts for node in nodes if node.gpus)
    return sum(node.gpu_range_watts for node in nodes) / node_range if node_range > 0 else 0.0


def _metered_pool(nodes: Sequence[NodeDemand], metered_watts: float) -> float:
    """Return what the GPUs may draw while the nodes' feedback lines total `metered_watts`."""
    if metered_watts >= sum(node.unthrottled_watts for node in nodes):
        return inf
    base_watts = sum(node.feedback_line.base_watts for node in nodes)
    return (metered_watts - base_watts) / _mean_slope(nodes)


def _mean_slope(nodes: Sequence[NodeDemand]) -> float:
    """Return the metered watts that one watt of GPU draw adds."""
    return fmean([node.feedback_line.slope for node in nodes if node.gpus] or [1.0])


def _repayable_ratio(
    nodes: Sequence[NodeDemand], shared_watts: float, metered_watts: float
) -> float:
    """Return how far below their budget nodes with equal shares can stay, to repay a burst."""
    share_watts = min(shared_watts, WATTS_MAX) / len(nodes)  # the shared watts may be infinite
    caps = [node.floor_watts + share_watts for node in nodes]
    allowance_ratio = metered_watts / sum(caps)
    members = [
        Member(allowance_ratio * cap_watts, node.floor_watts, cap_watts)
        for node, cap_watts in zip(nodes, caps, strict=True)
    ]
    return pool_repayable_watts(members) / metered_watts


def _regulated_watts(nodes: Sequence[NodeDemand], metered_watts: float) -> float:
    """Return the draw at which feedback settles: a metered node leaves a little room unused."""
    metered_ratio = fmean([node.meter is not None for node in nodes] or [False])
    return metered_watts * (1 - BUSY_ROOM_RATIO_MIN * metered_ratio)


def _equal_limits(gpus: Sequence[GpuDemand], bases: Sequence[float], pool: float) -> list[float]:
    """Return the limits of a fully busy rack."""
    return _allocate(gpus, bases, _busy_steps(gpus), pool)


def _busy_steps(gpus: Sequence[GpuDemand]) -> list[DemandStep]:
    return [DemandStep(gpu.highest_watts, gpu.highest_watts) for gpu in gpus]


def _allocate(
    gpus: Sequence[GpuDemand],
    bases: Sequence[float],
    steps: Sequence[DemandStep],
    pool: float,
    tuned: Sequence[float] | None = None,
    ceilings: Sequence[float] = (),
) -> list[float]:
    """Return limits that meet the expected demand fairly, and then share what is left.

    `bases` are the limits to start from, `pool` the watts to distribute, and `steps` each GPU's
    present demand. Under a peak, `tuned` has the GPUs' tuned caps.
    """
    wanted = wanted_limits(gpus, steps, tuned or [None] * len(gpus))
    highest = [gpu.highest_watts for gpu in gpus]
    return _fill(bases, wanted, highest, pool, ceilings or [gpu.ceiling_watts for gpu in gpus])


def wanted_limits(
    gpus: Sequence[GpuDemand], steps: Sequence[DemandStep], tuned: Sequence[float | None]
) -> list[float]:
    """Return the limits that the agents would ask for. A tuned cap is None without a peak."""
    wanted = []
    for gpu, step, tuned_watts in zip(gpus, steps, tuned, strict=True):
        recent_watts = step.expected_watts if step.recent_watts is None else step.recent_watts
        kept_watts = tuned_watts if step.has_process and not gpu.is_reserve_off else None
        reserve_watts = gpu.reserve_watts if tuned_watts is None else gpu.peak_reserve_watts
        held_watts = held_demand(step.expected_watts, recent_watts, kept_watts)
        wanted.append(held_watts if held_watts > reserve_watts else reserve_watts)
    return wanted


def _fill(
    bases: Sequence[float],
    expected: Sequence[float],
    highest: Sequence[float],
    pool: float,
    ceilings: Sequence[float],
) -> list[float]:
    """Add `pool` watts to the limits `bases`, by max-min fairness."""
    limits = list(bases)

    # The first round fills up to the expected demand, and the second up to the GPUs' maximum. In
    # each, a GPU gets its need or the common `level`, whichever is lower.
    for targets in (expected, highest):
        needs = at_least(map(sub, minima(targets, ceilings), limits, strict=False), 0.0)
        level = water_level(needs, pool)
        limits = list(
            map(add, limits, needs if level == inf else at_most(needs, level), strict=False)
        )
        pool -= sum(needs)
        if pool <= 0:
            break
    return limits


def limit_at_floor(node: NodeDemand, gpu: GpuDemand) -> float:
    """Return a GPU's limit while its node's cap is at the slot's floor."""
    span = node.highest_watts - node.lowest_watts
    ratio = min(1.0, max(0.0, node.floor_watts - node.lowest_watts) / span) if span > 0 else 0.0
    return min(gpu.ceiling_watts, gpu.lowest_watts + ratio * (gpu.highest_watts - gpu.lowest_watts))


def water_level(needs: Sequence[float], pool: float) -> float:
    """Return the most that any need gets if `pool` is shared equally; infinite if all fit."""
    if sum(needs) <= pool:
        return inf
    waiting_count = len(needs)
    for need in sorted(needs):
        if need * waiting_count > pool and need > 0:
            return pool / waiting_count
        pool -= need
        waiting_count -= 1
    return inf

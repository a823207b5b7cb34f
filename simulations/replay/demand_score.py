"""Scores GPU power limits against a demand trace, and computes the limits of the baselines.

Demand is open loop: a limit neither stretches a burst nor builds a queue.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, repeat

from cluster.power.ledger.commands import MILLION
from esnode.drivers.simulated.demand_traces import DemandTrace
from esnode.drivers.simulated.parts import H100
from esnode.drivers.simulated.sensors import IDEAL, Fans, Sensors
from esnode.model.interpolation import interpolate
from esnode.model.speed_curves import DEFAULT, H100_TRAINING, Points
from esnode.power.budgets.genesis_file import MARGIN_PPM_DEFAULT
from esnode.power.measure.uncapped_bound import EFFICIENCY
from simulations.power.trace_node import inlet_watts, lagging_inlet_watts
from simulations.power.trace_rack import node_watts

WARM_UP_SECONDS = 10.0
"""The start of a trace is not scored."""
_IDLE_WATTS = 135
"""Work is weighted by the demand above this."""
_USABLE_RATIO = 1 - MARGIN_PPM_DEFAULT / MILLION

Limits = Iterable[Sequence[float]]


def pool_watts(trace: DemandTrace, budget_watts: int) -> float:
    """Return what the GPU limits may total if the caps stay within the budget."""
    nodes = len(trace.nodes)
    uncapped_watts = nodes * node_watts(len(trace.columns) // nodes, 0)
    return (budget_watts * _USABLE_RATIO - uncapped_watts) / EFFICIENCY.wall_watts(1)


def static_limits(trace: DemandTrace, budget_watts: int) -> Limits:
    """One equal limit for every GPU, with the same guarantee."""
    return _equal(trace, pool_watts(trace, budget_watts))


def tuned_static_limits(trace: DemandTrace, budget_watts: int) -> Limits:
    """The equal limit at which a fully busy rack meters its budget less the margin."""
    spare_watts = budget_watts * _USABLE_RATIO - inlet_watts(0, len(trace.columns))
    return _equal(trace, spare_watts / inlet_watts(1, 0))


def _equal(trace: DemandTrace, total_watts: float) -> Limits:
    count = len(trace.columns)
    return repeat([min(H100.limit_max_watts, total_watts / count)] * count, len(trace.seconds))


def clairvoyant_limits(trace: DemandTrace, budget_watts: int) -> Iterator[Sequence[float]]:
    """Max-min fair limits that follow the true demand without delay."""
    pool = pool_watts(trace, budget_watts)
    for row in trace.rows:
        left = pool
        level = float(H100.limit_max_watts)
        for served, watts in enumerate(sorted(max(demand, H100.limit_min_watts) for demand in row)):
            if watts * (len(row) - served) > left:
                level = min(level, left / (len(row) - served))
                break
            left -= watts
        yield [level] * len(row)


def work_percent(trace: DemandTrace, limits: Limits, curve: Points = DEFAULT) -> float | None:
    """Return the work done, in percent of uncapped; None if the trace has no work."""
    done, possible = _work_by_job(trace, limits, curve)
    return 100 * sum(done.values()) / sum(possible.values()) if possible else None


def jobs_percent(
    trace: DemandTrace, limits: Limits, curve: Points = H100_TRAINING
) -> dict[str, float]:
    """Return the speed of each job that has work, in percent of uncapped."""
    done, possible = _work_by_job(trace, limits, curve)
    return {job: 100 * done[job] / possible[job] for job in possible}


def _work_by_job(
    trace: DemandTrace, limits: Limits, curve: Points
) -> tuple[dict[str, float], dict[str, float]]:
    """Return the work that each job did, and would have done without limits."""
    jobs: dict[str, list[int]] = {}
    for number, column in enumerate(trace.columns):
        jobs.setdefault(column.job, []).append(number)
    done = defaultdict[str, float](float)
    possible = defaultdict[str, float](float)
    for at, demand, limit in zip(trace.seconds, trace.rows, limits, strict=True):
        if at - trace.seconds[0] < WARM_UP_SECONDS - 1e-9:
            continue
        for job, gpus in jobs.items():
            if weight := sum(max(0.0, demand[gpu] - _IDLE_WATTS) for gpu in gpus):
                slowest = min(limit[gpu] / max(demand[gpu], 1.0) for gpu in gpus)
                done[job] += weight * interpolate(curve, slowest)
                possible[job] += weight
    return done, possible


def highest_minute_watts(
    trace: DemandTrace, limits: Limits, sensors: Sensors = IDEAL
) -> float | None:
    """Return the highest true mean draw of any 60 s; None if the trace is shorter."""
    rows = zip(trace.rows, limits, strict=True)
    return highest_drawn_minute_watts(
        trace, (sum(map(min, *row, strict=False)) for row in rows), sensors
    )


def highest_drawn_minute_watts(
    trace: DemandTrace, gpu_watts: Iterable[float], sensors: Sensors = IDEAL
) -> float | None:
    """Like `highest_minute_watts`, from the draw of all GPUs at each time of the trace."""
    fans = Fans(sensors)
    draws = (
        lagging_inlet_watts(watts, len(trace.columns), fans, at)
        for at, watts in zip(trace.seconds, gpu_watts, strict=True)
    )
    totals = list(accumulate(draws, initial=0.0))
    rows = max(1, round(60 / trace.step_seconds))
    means = ((end - start) / rows for start, end in zip(totals, totals[rows:], strict=False))
    return max(means, default=None)

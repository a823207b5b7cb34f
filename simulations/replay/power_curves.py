"""Runs the power optimizer's search on measured sweeps.

The search may only choose limits that were measured, so no result rests on interpolation.
"""

import argparse
import random
from collections.abc import Callable, Collection
from statistics import fmean
from typing import NamedTuple

from esnode.base.inputs.errors import BadValue
from esnode.control.policy.parser import parse_slowdown
from esnode.control.policy.search import Measurement, PowerSearch
from esnode.drivers.simulated.sweeps import Sweep, points_of, read_sweeps
from esnode.jobs.placement.rules.curves import PowerCurve, default_curve
from esnode.jobs.placement.rules.job_curve import job_curve

ATTEMPTS_MAX = 20


class Outcome(NamedTuple):
    """The true values at the settled limit, and the true slowdown in each window before."""

    saved_ratio: float
    slowdown_ratio: float
    probes: list[float]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this replay."""
    option = parser.add_argument
    option("--max-slowdown", type=_ratio, default=0.05, metavar="RATIO", help="default: 5%%")
    option("--noise", type=_ratio, default=0.0, metavar="RATIO", help="of each window's speed")
    option("--seed", type=int, default=1)


def replay(options: argparse.Namespace) -> dict[str, object]:
    """Tune every sweep of the file."""
    sweeps = read_sweeps(options.file).values()
    return evaluate(sweeps, options.max_slowdown, options.noise, options.seed)


def evaluate(
    sweeps: Collection[Sweep],
    allowance: float,
    noise: float = 0,
    host_watts: float = 0,
    seed: int = 1,
) -> dict[str, object]:
    """Summarize savings, probing cost and the error of the default curve."""
    rng = random.Random(seed)

    def measure(sweep: Sweep, watts: int) -> Measurement:
        rate = rng.lognormvariate(0, noise) / sweep[watts].seconds
        return Measurement(
            work_per_second=rate, gpu_watts=sweep[watts].draw_watts, host_watts=host_watts
        )

    outcomes = [tune(sweep, allowance, measure) for sweep in sweeps]
    probes = [slowdown for outcome in outcomes for slowdown in outcome.probes]
    highest = allowance + 1e-12  # rounding
    return {
        "curves": len(outcomes),
        "energy_saved_ratio": fmean(outcome.saved_ratio for outcome in outcomes),
        "curves_over_allowance": sum(outcome.slowdown_ratio > highest for outcome in outcomes),
        "slowdown_ratio": fmean(outcome.slowdown_ratio for outcome in outcomes),
        "hindsight_energy_saved_ratio": fmean(_best_saving(sweep, highest) for sweep in sweeps),
        "probe_windows": len(probes) / len(outcomes),
        "probe_windows_over_allowance": sum(probe > highest for probe in probes) / len(outcomes),
        "probe_work_lost_ratio": fmean(max(0, probe) / (1 + probe) for probe in probes),
        "probe_slowdown_max_ratio": max(probes),
        "speed_error_points": _curve_error(sweeps, job_curve, knows_draw=True),
        "speed_error_points_without_draw": _curve_error(sweeps, job_curve, knows_draw=False),
        "default_curve_error_points": _curve_error(sweeps, knows_draw=True),
        "default_curve_error_points_without_draw": _curve_error(sweeps, knows_draw=False),
    }


def tune(sweep: Sweep, allowance: float, measure: Callable[[Sweep, int], Measurement]) -> Outcome:
    """Search until settled. A search that never settles leaves the highest limit."""
    top = sweep[max(sweep)]
    probes = []
    for _ in range(ATTEMPTS_MAX):
        search = PowerSearch(sweep, allowance)
        while not (search.is_settled or search.outdated):
            probes.append(sweep[search.limit_watts].seconds / top.seconds - 1)
            search.observe(measure(sweep, search.limit_watts))
        if search.is_settled:
            break
    settled = sweep[search.limit_watts]
    return Outcome(1 - settled.joules / top.joules, settled.seconds / top.seconds - 1, probes)


def _best_saving(sweep: Sweep, allowance: float) -> float:
    top = sweep[max(sweep)]
    allowed = (step for step in sweep.values() if step.seconds / top.seconds - 1 <= allowance)
    return 1 - min(step.joules for step in allowed) / top.joules


def _curve_error(
    sweeps: Collection[Sweep],
    curve_of: Callable[[str, float | None], PowerCurve] = default_curve,
    *,
    knows_draw: bool,
) -> float | None:
    errors = []
    for *lower, top in map(points_of, sweeps):
        curve = curve_of("mixed", top.draw_ratio if knows_draw else None)
        errors += [abs(curve.work_ratio(point.limit_ratio) - point.speed_ratio) for point in lower]
    return 100 * fmean(errors) if errors else None


def _ratio(text: str) -> float:
    try:
        return parse_slowdown(text)
    except BadValue as error:
        raise argparse.ArgumentTypeError(f"{text!r} {error}") from None

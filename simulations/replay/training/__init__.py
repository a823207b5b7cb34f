"""Runs the agent's power allocation on modelled synchronous training, beside static limits."""

import argparse
import math
from collections.abc import Callable
from statistics import fmean

from esnode.drivers.simulated.parts import H100
from esnode.drivers.simulated.sensors import IDEAL, Sensors
from simulations.driver import Progress
from simulations.replay import demand
from simulations.replay import demand_score as score
from simulations.replay.training.case import Case, read_case
from simulations.replay.training.plant import STEPS, Plant
from simulations.replay.training.rack import TrainingRack, layout_of


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this replay."""
    demand.add_rack_arguments(parser)
    parser.add_argument("--no-gangs", action="store_true", help="hide which nodes form a job")
    demand.add_output_arguments(parser)


def replay(options: argparse.Namespace) -> dict[str, object]:
    """Replay the case under the budget."""
    case = read_case(options.file)
    demand.check_output(options.limits, options.file)
    result, limits = evaluate(
        case,
        options.budget,
        options.peak,
        options.seed,
        Progress("replay").show,
        sensors=options.meter,
        has_gangs=not options.no_gangs,
    )
    demand.write_limits(options.limits, layout_of(case), limits)
    return result


def evaluate(
    case: Case,
    budget_watts: int,
    peak_watts: int | None = None,
    seed: int = 1,
    progress: Callable[[float], None] = lambda seconds: None,
    *,
    sensors: Sensors = IDEAL,
    has_gangs: bool = True,
    steps: int = STEPS,
) -> tuple[dict[str, object], list[list[int]]]:
    """Return the scores and the limits of each step. Raises `BadDocument` for a bad budget."""
    layout = layout_of(case, steps)
    plant = Plant(case)
    demand.check_rack(layout, budget_watts, peak_watts)
    rack = TrainingRack(
        plant,
        budget_watts,
        peak_watts=peak_watts,
        seed=seed,
        sensors=sensors,
        has_gangs=has_gangs,
        steps=steps,
    )
    limits = rack.play(progress)
    highest = [[H100.limit_max_watts] * len(layout.columns)] * steps
    uncapped = Plant(case).play(highest).progress_seconds()
    result: dict[str, object] = {}
    for prefix, played in {
        "": plant,
        "static_": Plant(case).play(score.static_limits(layout, budget_watts)),
        "tuned_static_": Plant(case).play(score.tuned_static_limits(layout, budget_watts)),
    }.items():
        jobs = {job: 100 * done / uncapped[job] for job, done in played.progress_seconds().items()}
        nodes_counts = [len(job.nodes) for job in case.jobs]
        result[f"{prefix}work_percent"] = fmean(jobs.values(), nodes_counts)
        result[f"{prefix}jobs_percent"] = jobs
    minute_watts = score.highest_drawn_minute_watts(layout, plant.gpu_watts, sensors)
    return result | {
        "budget_watts": budget_watts,
        "peak_watts": peak_watts,
        "highest_limits_watts": max(map(sum, limits)),
        "allowed_limits_watts": math.floor(score.pool_watts(layout, peak_watts or budget_watts)),
        "highest_minute_ratio": minute_watts and minute_watts / budget_watts,
        "transfers": sum(node.credited_total for node in rack.nodes.values()),
        "limit_writes": sum(node.gpus.writes_total for node in rack.nodes.values()),
    }, limits

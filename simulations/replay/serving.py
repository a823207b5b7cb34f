"""Runs the agent's power allocation on modelled LLM servers, beside static limits."""

import argparse
import math
from collections.abc import Callable
from pathlib import Path

from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.reserve import AUTO, OFF
from esnode.drivers.simulated.parts import H100
from esnode.drivers.simulated.sensors import IDEAL, Sensors
from simulations.driver import Progress
from simulations.replay import demand
from simulations.replay import demand_score as score
from simulations.replay.clock_curves import CLOCKS, DEFAULT_CLOCKS
from simulations.replay.serving_plant import GPUS, NODES, STEPS, Plant, summarize
from simulations.replay.serving_rack import LAYOUT, ServingRack
from simulations.replay.serving_scenarios import (
    SCENARIOS,
    arrival_files,
    make_plant,
    read_recordings,
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this replay."""
    option = parser.add_argument
    option("scenario", choices=SCENARIOS, metavar="SCENARIO", help=", ".join(SCENARIOS))
    option(
        "--arrivals",
        type=Path,
        required=True,
        metavar="FOLDER",
        help="has chat.csv and code.csv, plain or .gz: seconds, prompt_tokens, output_tokens",
    )
    option("--training", type=Path, metavar="FILE", help="a demand trace for the training nodes")
    option("--no-reserve", action="store_true", help='as with power_serving_reserve = "off"')
    option("--clocks", choices=CLOCKS, default=DEFAULT_CLOCKS, help="the recorded SM clock curves")
    demand.add_rack_arguments(parser)
    demand.add_output_arguments(parser)


def replay(options: argparse.Namespace) -> dict[str, object]:
    """Replay the scenario under the budget."""
    recordings = read_recordings(options.scenario, options.arrivals, options.training)
    inputs = [*arrival_files(options.arrivals).values(), *filter(None, [options.training])]
    if options.limits and options.limits.resolve() in {path.resolve() for path in inputs}:
        raise BadDocument(f"--limits would overwrite {options.limits}; name another file")

    def new_plant() -> Plant:
        return make_plant(options.scenario, recordings, options.seed)

    if not any(new_plant().latencies()):
        raise BadDocument(f"no request of {options.arrivals} is scored; try another --seed")
    budget = options.budget
    peak = options.peak
    plants, limits = evaluate(
        new_plant,
        budget,
        peak,
        options.seed,
        Progress("replay").show,
        sensors=options.meter,
        has_reserve=not options.no_reserve,
        clocks=getattr(options, "clocks", DEFAULT_CLOCKS),
    )
    demand.write_limits(options.limits, LAYOUT, limits)
    result: dict[str, object] = {}
    for name, plant in plants.items():
        prefix = "" if name == "esnode" else f"{name}_"
        result |= {prefix + key: value for key, value in scores([plant]).items()}
    return result | {
        "budget_watts": budget,
        "peak_watts": peak,
        "highest_limits_watts": max(map(sum, limits)),
        "allowed_limits_watts": math.floor(score.pool_watts(LAYOUT, peak or budget)),
        "highest_minute_ratio": highest_minute_watts(plants["esnode"], options.meter) / budget,
    }


def evaluate(
    new_plant: Callable[[], Plant],
    budget_watts: int,
    peak_watts: int | None = None,
    seed: int = 1,
    progress: Callable[[float], None] = lambda seconds: None,
    *,
    sensors: Sensors = IDEAL,
    has_reserve: bool = True,
    clocks: str = DEFAULT_CLOCKS,
) -> tuple[dict[str, Plant], list[list[int]]]:
    """Return the plant after the agents' limits and after each baseline's, and those limits."""
    demand.check_rack(LAYOUT, budget_watts, peak_watts)
    plant = new_plant()
    plant.clocks = clocks
    rack = ServingRack(plant, budget_watts, peak_watts=peak_watts, seed=seed, sensors=sensors)
    for node in rack.nodes.values():
        node.serving_reserve = AUTO if has_reserve else OFF
    limits = rack.play(progress)
    baselines = {
        "static": score.static_limits(LAYOUT, budget_watts),
        "tuned_static": score.tuned_static_limits(LAYOUT, budget_watts),
        "uncapped": [[H100.limit_max_watts] * (NODES * GPUS)] * STEPS,
    }
    played = {name: new_plant().play(rows) for name, rows in baselines.items()}
    return {"esnode": plant} | played, limits


def scores(plants: list[Plant]) -> dict[str, float | None]:
    """Pool the requests of several runs of one scenario, and average their training speed."""
    by_run = [plant.latencies() for plant in plants]
    services = [[service for run in runs for service in run] for runs in zip(*by_run, strict=True)]
    speeds = [speed for plant in plants if (speed := plant.training_percent) is not None]
    return {
        **summarize([latency for service in services for latency in service]),
        "lowest_service_goodput_percent": min(
            summarize(service)["goodput_percent"] for service in services if service
        ),
        "training_percent": sum(speeds) / len(speeds) if speeds else None,
    }


def highest_minute_watts(plant: Plant, sensors: Sensors = IDEAL) -> int:
    """Return the highest true mean draw of any 60 s."""
    return round(score.highest_drawn_minute_watts(LAYOUT, plant.gpu_watts, sensors) or 0)

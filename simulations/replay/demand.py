"""Runs the agent's power allocation on a demand trace, beside static and clairvoyant limits."""

import argparse
import math
import os
from collections.abc import Callable
from pathlib import Path

from cluster.power.ledger.commands import MILLION, SLOTS_MAX
from cluster.power.units import WATTS_MAX
from esnode.base.inputs.errors import BadDocument, BadValue, shortened
from esnode.base.inputs.quantities import parse_watts
from esnode.base.inputs.reserve import AUTO, OFF
from esnode.drivers.simulated.demand_traces import (
    DemandTrace,
    read_demand_trace,
    write_demand_trace,
)
from esnode.drivers.simulated.parts import H100
from esnode.drivers.simulated.sensors import IDEAL, Sensors, parse_sensors
from esnode.power.budgets.genesis_file import MARGIN_PPM_DEFAULT
from simulations.driver import Progress
from simulations.power.trace_pdu import METERS, set_meters
from simulations.power.trace_rack import TraceRack, node_watts
from simulations.replay import demand_score as score
from simulations.replay.generated_demand import JOB_COUNTS, LEVEL_SECONDS, generate_demand

_SHAPE = f"a rack has at most {SLOTS_MAX} nodes, all with the same number of GPUs"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of this replay."""
    add_rack_arguments(parser)
    option = parser.add_argument
    option("--mean-limit", type=_watts, metavar="WATTS", help="a temporary limit on the mean draw")
    option("--no-reserve", action="store_true", help='as with power_serving_reserve = "off"')
    option(
        "--meters",
        choices=METERS,
        default="node",
        help="a meter in each node (the default), only a rack PDU, or none",
    )
    option(
        "--generate",
        type=int,
        choices=JOB_COUNTS,
        help="first create FILE, with an hour of so many independent jobs on up to four nodes",
    )
    option(
        "--pattern",
        choices=LEVEL_SECONDS,
        default="idle",
        help="for --generate: low draw is an idle GPU (the default) or a job's pause; or jobs "
        "start and end over a day",
    )
    add_output_arguments(parser)


def add_rack_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the budget, the peak and the sensors of one rack."""
    option = parser.add_argument
    option("--budget", type=_watts, required=True, metavar="WATTS", help="such as 25000 or 25kW")
    option("--peak", type=_watts, metavar="WATTS", help="make the budget continuous, under a peak")
    add_meter_argument(parser)


def add_meter_argument(parser: argparse.ArgumentParser) -> None:
    """Add the option that chooses the sensors' defects."""
    parser.add_argument(
        "--meter",
        type=_sensors,
        default=IDEAL,
        metavar="SPEC",
        help="the sensors' defects, such as realistic or period=10,mean=10,lag=2,noise=0.17; "
        "also step, gpu-mean, flicker and fans (docs/cluster/simulated.md)",
    )


def add_output_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options that every replay of a demand trace has."""
    option = parser.add_argument
    option("--limits", type=_output, metavar="OUT.csv", help="write the limits in force, like FILE")
    option("--seed", type=int, default=1)


def replay(options: argparse.Namespace) -> dict[str, object]:
    """Replay the file under the budget."""
    check_output(options.limits, options.file)
    if getattr(options, "generate", None):
        _write_generated(options)
    trace = read_demand_trace(options.file)
    progress = Progress("replay")
    result, limits = evaluate(
        trace,
        options.budget,
        options.peak,
        options.seed,
        progress.show,
        sensors=getattr(options, "meter", IDEAL),
        mean_limit_watts=getattr(options, "mean_limit", None),
        has_reserve=not getattr(options, "no_reserve", False),
        meters=getattr(options, "meters", "node"),
    )
    write_limits(options.limits, trace, limits)
    return result


def _write_generated(options: argparse.Namespace) -> None:
    if options.file.exists():
        raise BadDocument("exists already; name another file, or replay it without --generate")
    trace = generate_demand(options.generate, options.pattern, options.seed)
    check_rack(trace, options.budget, options.peak)
    try:
        write_demand_trace(options.file, trace, trace.rows)
    except OSError as error:
        raise BadDocument(f"cannot be written: {error.strerror}") from None


def check_output(path: Path | None, trace: Path, *others: Path) -> None:
    """Refuse to write the limits over an input."""
    for source in (trace, *others):
        if path is not None and path.resolve() == source.resolve():
            name = "this trace" if source is trace else source
            raise BadDocument(f"--limits would overwrite {name}; name another file")


def write_limits(path: Path | None, trace: DemandTrace, limits: list[list[int]]) -> None:
    """Write the limits in the format of the trace, if a file is named."""
    if path is not None:
        try:
            write_demand_trace(path, trace, limits)
        except OSError as error:
            raise BadDocument(f"cannot write {path}: {error.strerror}") from None


def evaluate(
    trace: DemandTrace,
    budget_watts: int,
    peak_watts: int | None = None,
    seed: int = 1,
    progress: Callable[[float], None] = lambda seconds: None,
    *,
    sensors: Sensors = IDEAL,
    mean_limit_watts: int | None = None,
    has_reserve: bool = True,
    meters: str = "node",
) -> tuple[dict[str, object], list[list[int]]]:
    """Return the scores and the limits in force. Raises `BadDocument` for unusable input.

    Under a mean limit, the baselines and the highest minute refer to that limit.
    """
    check_rack(trace, budget_watts, peak_watts)
    rack = TraceRack(trace, budget_watts, peak_watts=peak_watts, seed=seed, sensors=sensors)
    set_meters(rack, meters, sensors)
    for node in rack.nodes.values():
        node.serving_reserve = AUTO if has_reserve else OFF
    allowed_watts = score.pool_watts(trace, peak_watts or budget_watts)
    held_watts = budget_watts
    if mean_limit_watts is not None:
        if mean_limit_watts >= budget_watts:
            raise BadDocument(f"--mean-limit must be below the --budget of {budget_watts} W")
        rack.add_limit(mean_limit_watts, is_mean=True)
        held_watts = mean_limit_watts
    limits = rack.play(progress)
    minute_watts = score.highest_minute_watts(trace, limits, sensors)
    baselines = {
        "static": score.static_limits,
        "clairvoyant": score.clairvoyant_limits,
        "tuned_static": score.tuned_static_limits,
    }
    return {
        "work_percent": score.work_percent(trace, limits),
        **{
            f"{name}_work_percent": score.work_percent(trace, baseline(trace, held_watts))
            for name, baseline in baselines.items()
        },
        "budget_watts": budget_watts,
        "peak_watts": peak_watts,
        "mean_limit_watts": mean_limit_watts,
        "highest_limits_watts": max(map(sum, limits)),
        "allowed_limits_watts": math.floor(allowed_watts),
        "highest_minute_ratio": None if minute_watts is None else minute_watts / held_watts,
        "transfers": sum(node.credited_total for node in rack.nodes.values()),
        "limit_writes": sum(node.gpus.writes_total for node in rack.nodes.values()),
        **_job_scores(trace, limits, held_watts, is_metered=bool(peak_watts or mean_limit_watts)),
    }, limits


def _job_scores(
    trace: DemandTrace, limits: score.Limits, budget_watts: int, *, is_metered: bool
) -> dict[str, object]:
    """Compare each job with static caps, or with tuned caps if esnode relies on a meter."""
    baseline = score.tuned_static_limits if is_metered else score.static_limits
    speeds = score.jobs_percent(trace, limits)
    static = score.jobs_percent(trace, baseline(trace, budget_watts))
    gains = {job: speed - static[job] for job, speed in speeds.items()}
    return {
        "jobs_percent": speeds,
        "jobs_baseline": "tuned_static" if is_metered else "static",
        "jobs_gain_points": gains,
        "worst_job_gain_points": min(gains.values(), default=None),
    }


def check_trace(trace: DemandTrace) -> None:
    """Raise `BadDocument` if the simulator cannot play a trace."""
    if len({len(columns) for columns in trace.nodes.values()}) > 1:
        raise BadDocument(_SHAPE)
    if trace.seconds[-1] - trace.seconds[0] < score.WARM_UP_SECONDS:
        raise BadDocument(f"must last longer than the warm-up of {score.WARM_UP_SECONDS:g} s")
    if trace.seconds[-1] - trace.seconds[0] > 7 * 86_400:
        raise BadDocument("lasts more than 7 days; the first column must be in seconds")


def lowest_budget_watts(trace: DemandTrace, nodes_count: int) -> int:
    """Return the budget that covers the floors and the margin of so many of a trace's nodes."""
    gpus = len(trace.columns) // len(trace.nodes)
    floors = nodes_count * math.ceil(node_watts(gpus, H100.limit_min_watts))
    return math.ceil(floors * MILLION / (MILLION - MARGIN_PPM_DEFAULT))


def check_rack(trace: DemandTrace, budget_watts: int, peak_watts: int | None) -> None:
    """Raise `BadDocument` if one rack cannot play a trace under this budget."""
    if len(trace.nodes) > SLOTS_MAX:
        raise BadDocument(_SHAPE)
    check_trace(trace)
    lowest = lowest_budget_watts(trace, len(trace.nodes))
    if budget_watts < lowest:
        raise BadDocument(f"its {len(trace.nodes)} nodes need a --budget of at least {lowest} W")
    if peak_watts is not None and peak_watts <= budget_watts:
        raise BadDocument(f"--peak must be above the --budget of {budget_watts} W")


def _output(text: str) -> Path:
    path = Path(text)
    if path.is_dir() or not os.access(path if path.exists() else path.parent, os.W_OK):
        raise argparse.ArgumentTypeError(f"cannot write {text!r}; name a file in a writable folder")
    return path


def _sensors(text: str) -> Sensors:
    try:
        return parse_sensors(text)
    except BadValue as error:
        raise argparse.ArgumentTypeError(f"{shortened(text)!r} {error}") from None


def _watts(text: str) -> int:
    try:
        watts = int(parse_watts(text))
    except BadValue as error:
        raise argparse.ArgumentTypeError(f"{text!r} {error}") from None
    if watts > WATTS_MAX:
        raise argparse.ArgumentTypeError(f"{text!r} is above {WATTS_MAX} W")
    return watts

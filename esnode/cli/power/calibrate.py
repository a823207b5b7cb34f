"""`esnode power calibrate`. This process runs the load; the agent sets limits and measures.

A calibration measures three figures while it steps the GPU limits under full load:

- the *floor*: what the node draws with every device at its lowest limit;
- the *settle time*: how long the draw takes to follow a lower limit;
- the *reserve* (`rest_watts`): the node's draw apart from the capped devices.

The agent restores the limits unless this process keeps renewing the run.
"""

import json
import os
import shlex
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

import click

from esnode import __version__
from esnode.base.clock import monotonic_seconds
from esnode.base.text import watts_text
from esnode.cli.power.calibrated_settings import Settings, settings_of, snippet_lines, snippets
from esnode.cli.power.load_command import running
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.options import (
    confirm,
    control_endpoint,
    exits_on_error,
    note,
    with_yes,
)
from esnode.cli.shared.remote import require_local
from esnode.cli.shared.text import echo, fitted
from esnode.model.documents.calibration import CalibrationPlan, CalibrationResult, CalibrationRun
from esnode.views.text.power.node_meter import describe_peak_gain, describe_timing
from esnode.views.text.text import table

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint
    from esnode.model.speed_curves import Points
    from esnode.power.calibration.checks import Check

PATH = "/v1/control/calibration"
_BOUND_RATIO_MAX = 1.1
"""An upper bound includes the meter's noise, so it can be a little above a correct reserve."""
HOLD_SECONDS_MIN = 2
HOLD_SECONDS_MAX = 600
POLL_SECONDS = 0.5
RESTORE_SECONDS = 15.0
_RENEWAL_TIMEOUT_SECONDS = 30.0
"""The load can delay the agent's answers. The agent's lease decides whether the run survives."""
DETACHED_SECONDS = 10.0
"""How long the GPUs may be idle after the command has exited with 0."""
ADVICE = {
    "exceeded": "drew more than its limit. If a longer --hold does not help, the budget cannot "
    "rely on this GPU: check its power sensor, driver and firmware.",
    "rejected": "did not accept its lowest limit; see `esnode power status --gpus`.",
    "unknown": "stopped reporting its draw; see `esnode diagnostics`.",
}
_SELF_TEST_PLAN = (
    "The self-test then takes up to seven minutes, and writes a temporary file of up to 2 GiB in "
    "the working directory."
)
_RESERVE_KEPT = (
    "power_rest_watts was not stored: that needs a node meter, and uncapped full load until the "
    "fans have levelled off. A node without that setting is reported as not calibrated."
)
_FULL_LOAD_PLAN = (
    "Unless the run is capped, full load follows for 5 to 20 minutes, until the fans level off."
)
_NO_METER_PLAN = (
    "Nothing measures the whole node, so the floor and power_rest_watts cannot be measured. "
    "Enable IPMI, or configure a node meter such as a smart plug."
)
_BUILT_IN_LOAD = (
    "The built-in load leaves NVLink, network cards and drives idle. If your jobs load them, "
    "raise --margin or give such a job after --."
)
_CPUS_UNCOUNTED = (
    "This node's CPUs have no power limit, and the default reserve has no separate part for them. "
    "Set power_rest_watts from a run that also loads the CPUs."
)


@click.command(context_settings={"allow_interspersed_args": False})
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@click.option(
    "--hold", default="20s", show_default=True, metavar="TIME", help="Length of a step, 2s to 10m."
)
@click.option(
    "--margin",
    default="5%",
    show_default=True,
    metavar="PERCENT",
    help="Added to the measured settle time and non-GPU draw.",
)
@click.option(
    "--self-test", is_flag=True, help="Also check esnode's assumptions about this hardware."
)
@click.option(
    "--report",
    type=click.Path(dir_okay=False, writable=True, path_type=Path),
    help="Write the self-test's raw readings as JSON, without host names or secrets.",
)
@click.option("--apply", is_flag=True, help="Store the settings in this agent's esnode.toml.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.power_calibration/1).")
@with_yes
@click.pass_context
@exits_on_error
def calibrate(
    ctx: click.Context,
    command: tuple[str, ...],
    hold: str,
    margin: str,
    as_json: bool,
    is_sure: bool,
    self_test: bool = False,
    report: Path | None = None,
    apply: bool = False,
) -> None:
    """Measure this node's floor, settle time and non-GPU draw.

    First run `esnode cluster drain NODE`. COMMAND must keep every GPU busy, and load the CPUs as
    your heaviest job does, until it is stopped after up to 25 minutes. The agent steps the GPU
    limits down and up, never above the node's cap, and checks that they are obeyed. Ctrl-C stops
    the load and restores the limits. Afterwards, run `esnode cluster undrain NODE`.

    The reserve is lowered only after at least five minutes of full load, which a --hold below 20s
    omits. The self-test adds several minutes. Without COMMAND, it runs a built-in PyTorch load.

    \b
    esnode power calibrate -- gpu_burn 3600
    esnode power calibrate --self-test --report self-test.json
    esnode power calibrate --apply -- python train.py

    Exit codes: 0 success, 1 a check failed or, without --self-test, a figure is unknown or only an
    upper bound over 110% of the reserve, 2 usage error, 3 agent unreachable, 4 permission denied.
    """
    from esnode.cli.power.self_test_load import shipped_load
    from esnode.client.routes import fetch
    from esnode.model.routes.power import CALIBRATION_PLAN, START_CALIBRATION

    require_local(ctx, "runs its load on the local GPUs")
    options = _parse_options(hold, margin)
    if not self_test and (report or not command):
        raise click.UsageError(
            "--report needs --self-test" if report else "give a load after --, or use --self-test"
        )
    if report and not os.access(report.parent, os.W_OK):
        fail(f"--report: {report.parent} is not a writable directory", code=EXIT_USAGE)
    is_own_load = bool(command)
    command = command or shipped_load()
    if shutil.which(command[0]) is None:
        fail(
            f"load command {command[0]!r} was not found or is not executable; give the program "
            "and its arguments as separate words after --",
            code=EXIT_USAGE,
        )
    agent = control_endpoint(ctx)
    plan = fetch(agent, CALIBRATION_PLAN)
    file = _settings_file(agent) if apply else None
    note(fitted(_describe_plan(plan, command, options["hold_seconds"]), indent=0))
    if self_test:
        note(fitted(_SELF_TEST_PLAN, indent=0))
    confirm("Start the calibration?", is_sure=is_sure)
    body = options | ({"self_test": True} if self_test else {})
    run = fetch(agent, START_CALIBRATION, body=body)
    run, error = _supervise(agent, run, command, options["hold_seconds"])
    checks, curve = _evaluate(run, report, is_own_load) if self_test else ([], ())
    if checks and not as_json:
        echo("\n".join(_check_lines(checks)) + "\n")
    result = run["result"]
    if error or result is None:
        fail(f"calibration stopped: {error}", code=EXIT_DEGRADED)
    if plan.get("are_cpus_uncounted"):
        result["warnings"].append(_CPUS_UNCOUNTED)
    if not is_own_load and result["measured"]["rest_watts"] is not None:
        result["warnings"].append(_BUILT_IN_LOAD)
    # The built-in load's curve says nothing about the site's jobs.
    settings = settings_of(
        result,
        plan.get("reserve_watts", 0),
        curve if is_own_load else (),
        plan.get("settle_seconds", 0.0),
    )
    texts = snippets(settings, result["recommended"]["floor_watts"])
    if as_json:
        advice = {"checks": checks, "settings": settings, "snippets": texts}
        document = {"schema": "esnode.power_calibration/1", **options, **result, **advice}
        echo(json.dumps(document, indent=2))
    else:
        summary = fitted("\n".join(render(result, options["margin_ratio"])))
        echo("\n".join((summary, *snippet_lines(texts))))
    if file:
        _store(file, settings)
    is_incomplete = not self_test and is_inconclusive(result, plan.get("reserve_watts", 0))
    if is_incomplete or any(check["result"] == "fails" for check in checks):
        sys.exit(EXIT_DEGRADED)


def is_inconclusive(result: CalibrationResult, reserve_watts: int) -> bool:
    """Whether a figure is unknown, or an upper bound leaves open if the reserve must rise."""
    rest_watts = result["measured"]["rest_watts"]
    if rest_watts is None or None in result["measured"].values():
        return True
    is_above_reserve = rest_watts > _BOUND_RATIO_MAX * reserve_watts
    return bool(result.get("is_upper_bound") and is_above_reserve)


def _settings_file(agent: AgentEndpoint) -> Path:
    """Return the file that the agent has read, or exit if settings there would have no effect."""
    from esnode.client.routes import fetch
    from esnode.model.routes.node import SETTINGS

    loaded = fetch(agent, SETTINGS)
    if not loaded["file"]:
        fail("--apply: the agent reads no configuration file; omit --apply", code=EXIT_USAGE)
    file = Path(loaded["file"])
    if not file.is_file():
        fail(f"--apply: {file} does not exist; create it, readable by the agent", code=EXIT_USAGE)
    if not (os.access(file, os.W_OK) and os.access(file.parent, os.W_OK)):
        fail(f"--apply: cannot write {file}; run as root, or omit --apply", code=EXIT_USAGE)
    for key in ("power_settle", "power_rest_watts", "power_speed_curve"):
        if key in loaded["overridden_keys"]:
            fail(
                f"--apply: a flag or variable of the agent overrides {key}; remove it",
                code=EXIT_USAGE,
            )
    return file


def _store(file: Path, settings: Settings) -> None:
    from esnode.config import ConfigError
    from esnode.config.edit import set_keys

    if not settings:
        fail("nothing was stored, because not every GPU obeyed its limits", code=EXIT_DEGRADED)
    try:
        set_keys(file, {key: str(value) for key, value in settings.items()})
    except ConfigError as error:
        fail(*error.problems, code=EXIT_DEGRADED)
    note(fitted(f"\nStored {', '.join(settings)} in {file}; restart the agent."))
    if "power_rest_watts" not in settings:
        note(fitted(_RESERVE_KEPT, indent=0))


def _evaluate(
    run: CalibrationRun, report: Path | None, is_own_load: bool
) -> tuple[list[Check], Points]:
    """Return the self-test's checks and speed curve, and write its report."""
    import msgspec

    from esnode.power.calibration.analysis import Result
    from esnode.power.calibration.checks import evaluate, measured_curve
    from esnode.power.calibration.readings import Readings

    readings = msgspec.convert(run["readings"], Readings)
    readings.is_load_built_in = not is_own_load
    result = msgspec.convert(run["result"], Result) if run["result"] else None
    checks = evaluate(readings, result)
    if report:
        # The report must not identify the hardware.
        if calibration := msgspec.to_builtins(result):
            for index, gpu in enumerate(calibration["gpus"]):
                gpu["uuid"] = str(index)
            meter = (calibration["node_meter"] or {}).items()  # its texts can name a host
            calibration["node_meter"] = {
                key: value for key, value in meter if not isinstance(value, str)
            }
        document = {
            "schema": "esnode.power_self_test/1",
            "version": __version__,
            "checks": checks,
            "calibration": calibration,
            "readings": readings,
        }
        try:
            report.write_bytes(msgspec.json.encode(document))
        except OSError as error:
            note("\n".join(_check_lines(checks)))
            fail(f"cannot write {report}: {error.strerror}", code=EXIT_DEGRADED)
    return checks, measured_curve(readings, result) if result else ()


def _check_lines(checks: list[Check]) -> Iterator[str]:
    for check in checks:
        yield f"{check['result'].replace('fails', 'FAILS'):<14}{check['assumption']}"
        for text in filter(None, (check["evidence"], check["remedy"])):
            yield fitted(f"{'':16}{text}", indent=16)


def _parse_options(hold: str, margin: str) -> dict[str, float]:
    from esnode.power.budgets.quantities import BadQuantity, read_part

    hold_seconds = seconds_of("--hold", hold)
    if not HOLD_SECONDS_MIN <= hold_seconds <= HOLD_SECONDS_MAX:
        fail(f"--hold {hold}: expected 2s to 10m", code=EXIT_USAGE)
    try:
        return {"hold_seconds": hold_seconds, "margin_ratio": float(read_part(margin))}
    except BadQuantity as error:
        fail(f"--margin {error}", code=EXIT_USAGE)


def _describe_plan(plan: CalibrationPlan, command: tuple[str, ...], hold_seconds: float) -> str:
    from esnode.power.calibration.full_load import HOLD_SECONDS_MIN as FULL_HOLD_SECONDS

    meter = "A slow node meter can add two steps of about a minute."
    if plan.get("has_node_meter") is False:
        meter = _NO_METER_PLAN
    elif plan.get("has_node_meter") and hold_seconds >= FULL_HOLD_SECONDS:
        meter += f"\n{_FULL_LOAD_PLAN}"
    bound = (
        f"No rack budget caps this node, so it may draw up to {watts_text(plan['highest_watts'])}."
        if plan["cap_watts"] is None
        else f"The node stays within its cap, now {watts_text(plan['cap_watts'])}."
    )
    return (
        f"Load: {shlex.join(command)}\n"
        f"The limits of {plan['gpus_count']} GPU(s) change in {plan['steps_count']} steps of "
        f"{hold_seconds:g} s, and are then restored.\n"
        f"{meter}\n{bound}"
    )


def _supervise(
    agent: AgentEndpoint, started: CalibrationRun, command: tuple[str, ...], hold_seconds: float
) -> tuple[CalibrationRun, str]:
    """Run the load, wait for the limits to be restored, and return the run and any error."""
    from esnode.cli.power.self_test_load import SteeredLoad
    from esnode.client import AgentUnreachable
    from esnode.client.routes import fetch
    from esnode.model.routes.power import RENEW_CALIBRATION

    def renew(**fields: object) -> CalibrationRun:
        body = {"run": started["run"], **fields}
        try:
            return fetch(
                agent, RENEW_CALIBRATION, body=body, timeout_seconds=_RENEWAL_TIMEOUT_SECONDS
            )
        except AgentUnreachable:
            note("GPU limits may stay lowered until the agent runs again.")
            raise

    def steer(load: SteeredLoad) -> CalibrationRun:
        run = renew(**load.news())
        load.set_mode(run["load_mode"] or "")
        return run

    # SIGTERM must restore the limits too, as Ctrl-C does.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with ExitStack() as stack:
            if started.get("load_mode"):
                load = SteeredLoad(stack, command, hold_seconds)
                error = _follow(lambda: steer(load), load.poll)
            else:
                error = _follow(renew, stack.enter_context(running(command)).poll)
    except KeyboardInterrupt:
        error = "interrupted"
    except OSError as cause:
        error = f"cannot start {command[0]}: {cause.strerror}"
    deadline = monotonic_seconds() + RESTORE_SECONDS
    while not (run := renew(cancel=True))["is_restored"] and monotonic_seconds() < deadline:
        if run["restore_blocker"]:
            break
        time.sleep(POLL_SECONDS)
    blocker = run["restore_blocker"] or "the agent keeps trying"
    outcome = "restored" if run["is_restored"] else f"are not restored yet: {blocker}"
    note(fitted(f"GPU limits {outcome}."))
    if started.get("load_mode"):  # only a self-test has raw readings
        run = renew(readings=True)
    return run, error


def _follow(renew: Callable[[], CalibrationRun], exit_code: Callable[[], int | None]) -> str:
    """Print progress until the run ends. Return the error, or "" on success.

    `renew` keeps the run alive and returns its state. `exit_code` returns None while the load
    command runs, and a negative number if a signal ended it.
    """
    shown_progress = ""
    last_loaded_at_seconds = monotonic_seconds()
    while True:
        run = renew()
        if run["result"] or run["error"]:
            break
        if run["progress"] != shown_progress:
            shown_progress = run["progress"]
            note(fitted(shown_progress))
        if code := exit_code():
            cause = f"status {code}" if code > 0 else f"signal {-code} ({signal.strsignal(-code)})"
            return f"the load command failed with {cause}"
        # A command that exits with 0 may have left its load running in the background.
        if code is None or not run["is_waiting_for_load"]:
            last_loaded_at_seconds = monotonic_seconds()
        elif monotonic_seconds() - last_loaded_at_seconds > DETACHED_SECONDS:
            return "the load command ended early; use one that runs until it is stopped"
        time.sleep(POLL_SECONDS)
    if exit_code() == 0:
        note("The load command has exited. Stop any load that it left in the background.")
    return str(run["error"])


def render(result: CalibrationResult, margin_ratio: float) -> Iterator[str]:
    """Yield the table of GPUs, the table of the node's figures, and the notes and warnings."""
    rows = [
        [
            gpu["uuid"][:12],
            gpu["verdict"],
            _formatted(gpu["high_draw_watts"], "{:,} W"),
            _formatted(gpu["lowest_limit_watts"], "{:,} W"),
            _formatted(gpu["low_draw_watts"], "{:,} W"),
            _formatted(gpu["settle_seconds"], "{:.2f} s"),
            _formatted(gpu["overshoot_ratio"], "{:.1%}"),
        ]
        for gpu in result["gpus"]
    ]
    yield table(
        ["GPU", "LIMITS", "HIGH DRAW", "LOW LIMIT", "LOW DRAW", "SETTLE", "OVERSHOOT"], rows
    )

    watts_form = "at most {:,} W" if result.get("is_upper_bound") else "{:,} W"
    columns = result["measured"], result["recommended"]
    figure_rows = [
        ["floor", *(_formatted(one["floor_watts"], watts_form) for one in columns)],
        ["settle time", *(_formatted(one["settle_seconds"], "{:.2f} s") for one in columns)],
        ["non-GPU draw", *(_formatted(one["rest_watts"], watts_form) for one in columns)],
    ]
    yield "\n" + table(["FIGURE", "MEASURED", f"WITH {margin_ratio * 100:g}% MARGIN"], figure_rows)
    if result["measured"]["floor_watts"] is not None:
        yield "In the floor, the margin applies only to the non-GPU draw."
    if meter := result.get("node_meter"):
        # The table has the measured draw, so the meter's estimate of it would only contradict it.
        effect = f";\n{describe_peak_gain(meter)}" if meter["problem"] else ""
        yield f"\nNode meter {describe_timing(meter)}{effect}."

    for gpu in result["gpus"]:
        if gpu["verdict"] in ADVICE:
            yield f"! {gpu['uuid']} {ADVICE[gpu['verdict']]}"
    yield from (f"! {warning}" for warning in result["warnings"])


def _formatted(value: float | None, form: str) -> str:
    return "unknown" if value is None else form.format(value)

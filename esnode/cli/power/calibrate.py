"""`esnode power calibrate`. This process runs the load; the agent sets limits and measures."""

import json
import shlex
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

import click

from esnode.cli.cluster.status import seconds_of
from esnode.cli.power.load_command import running
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.options import (
    confirm,
    control_endpoint,
    exits_on_error,
    note,
    with_yes,
)
from esnode.cli.shared.remote import require_local
from esnode.cli.shared.text import echo, fitted, table
from esnode.display.node_meter import describe_peak_gain, describe_timing
from esnode.runtime.clock import monotonic_seconds

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

PATH = "/v1/control/calibration"
RUN_SCHEMA = "esnode.calibration_run/1"
HOLD_SECONDS_MIN, HOLD_SECONDS_MAX = 2, 600
POLL_SECONDS = 0.5
RESTORE_SECONDS = 15.0
DETACHED_SECONDS = 10.0
"""How long the GPUs may be idle after the command has exited with 0."""
ADVICE = {
    "exceeded": "drew more than its limit. If a longer --hold does not help, the budget cannot "
    "rely on this GPU: check its power sensor, driver and firmware.",
    "rejected": "did not accept its lowest limit; see `esnode power status --gpus`.",
    "unknown": "stopped reporting its draw; see `esnode diagnostics`.",
}


@click.command(context_settings={"allow_interspersed_args": False})
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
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
) -> None:
    """Measure this node's floor, settle time and non-GPU draw.

    Drain the node first. COMMAND must keep every GPU busy until it is stopped. The agent steps the
    GPU limits down and up, never above the node's cap, and checks that they are obeyed. No setting
    is changed. Ctrl-C stops the load and restores the limits.

    \b
    esnode power calibrate -- gpu_burn 3600
    esnode power calibrate --hold 2m -- python train.py

    Exit codes: 0 all limits obeyed and all figures measured, 1 otherwise, 2 usage error, 3 agent
    unreachable, 4 permission denied.
    """
    from esnode.client import request_document

    require_local(ctx, "runs its load on the local GPUs")
    options = _parse_options(hold, margin)
    if shutil.which(command[0]) is None:
        fail(
            f"load command {command[0]!r} was not found or is not executable; give the program "
            "and its arguments as separate words after --",
            code=EXIT_USAGE,
        )
    agent = control_endpoint(ctx)
    plan = request_document(agent, PATH, schema="esnode.calibration_plan/1")
    note(fitted(_describe_plan(plan, command, options["hold_seconds"]), indent=0))
    confirm("Start the calibration?", is_sure=is_sure)
    run = request_document(agent, f"{PATH}/start", schema=RUN_SCHEMA, order=options)
    result = _supervise(agent, run["run"], command)
    if as_json:
        echo(json.dumps({"schema": "esnode.power_calibration/1", **options, **result}, indent=2))
    else:
        echo(fitted("\n".join(_render(result, options["margin_ratio"]))))
    if None in result["measured"].values():
        sys.exit(EXIT_DEGRADED)


def _parse_options(hold: str, margin: str) -> dict[str, float]:
    from esnode.power.admin.quantities import BadQuantity, read_part

    hold_seconds = seconds_of("--hold", hold)
    if not HOLD_SECONDS_MIN <= hold_seconds <= HOLD_SECONDS_MAX:
        fail(f"--hold {hold}: expected 2s to 10m", code=EXIT_USAGE)
    try:
        return {"hold_seconds": hold_seconds, "margin_ratio": float(read_part(margin))}
    except BadQuantity as error:
        fail(f"--margin {error}", code=EXIT_USAGE)


def _describe_plan(plan: dict[str, Any], command: tuple[str, ...], hold_seconds: float) -> str:
    bound = (
        f"No rack budget caps this node, so it may draw up to {plan['highest_watts']:,} W."
        if plan["cap_watts"] is None
        else f"The node stays within its cap, now {plan['cap_watts']:,} W."
    )
    return (
        f"Load: {shlex.join(command)}\n"
        f"The limits of {plan['gpus_count']} GPU(s) change in {plan['steps_count']} steps of "
        f"{hold_seconds:g} s, and are then restored.\n"
        f"A slow node meter can add two steps of about a minute.\n{bound}"
    )


def _supervise(agent: "AgentEndpoint", run_id: str, command: tuple[str, ...]) -> dict[str, Any]:
    """Run the load until the result is ready, then wait for the limits to be restored."""
    from esnode.client import AgentUnreachable, request_document

    def renew(*, cancel: bool = False) -> dict[str, Any]:
        body = {"run": run_id, "cancel": cancel}
        try:
            return request_document(agent, f"{PATH}/renew", schema=RUN_SCHEMA, order=body)
        except AgentUnreachable:
            note("GPU limits may stay lowered until the agent runs again.")
            raise

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with running(command) as load:
            error = _follow(renew, load.poll)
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
    if error:
        fail(f"calibration stopped: {error}", code=EXIT_DEGRADED)
    return dict(run["result"])


def _follow(renew: Callable[[], dict[str, Any]], exit_code: Callable[[], int | None]) -> str:
    """Print progress until the run ends. Return the error, or "" on success."""
    shown, loaded_seconds = "", monotonic_seconds()
    while not ((run := renew())["result"] or run["error"]):
        if run["progress"] != shown:
            note(fitted(shown := run["progress"]))
        if code := exit_code():
            cause = f"status {code}" if code > 0 else f"signal {-code} ({signal.strsignal(-code)})"
            return f"the load command failed with {cause}"
        if code is None or not run["is_waiting_for_load"]:
            loaded_seconds = monotonic_seconds()
        elif monotonic_seconds() - loaded_seconds > DETACHED_SECONDS:
            return "the load command ended early; use one that runs until it is stopped"
        time.sleep(POLL_SECONDS)
    if exit_code() == 0:
        note("The load command has exited. Stop any load that it left in the background.")
    return str(run["error"])


def _render(result: dict[str, Any], margin_ratio: float) -> Iterator[str]:
    rows = [
        [
            gpu["uuid"][:12],
            gpu["verdict"],
            _shown(gpu["high_draw_watts"], "{:,} W"),
            _shown(gpu["lowest_limit_watts"], "{:,} W"),
            _shown(gpu["low_draw_watts"], "{:,} W"),
            _shown(gpu["settle_seconds"], "{:.2f} s"),
            _shown(gpu["overshoot_ratio"], "{:.1%}"),
        ]
        for gpu in result["gpus"]
    ]
    yield table(
        ["GPU", "LIMITS", "HIGH DRAW", "LOW LIMIT", "LOW DRAW", "SETTLE", "OVERSHOOT"], rows
    )
    yield f"\nSettings, with a margin of {margin_ratio * 100:g}%:"
    for name, key, form, unit, place in (
        ("floor", "floor_watts", "{}", "W", "the node's slot"),
        ("power_settle", "settle_seconds", '"{}s"', "s", "esnode.toml"),
        ("power_rest_watts", "rest_watts", "{}", "W", "esnode.toml"),
    ):
        if (value := result["recommended"][key]) is None:
            yield f"  # {name}: not measured; keep the current value"
        else:
            setting = f"{name} = {form.format(value)}"
            yield f"  {setting:<26}# in {place}; measured {result['measured'][key]:,} {unit}"
    if meter := result.get("node_meter"):
        yield f"\nNode meter {describe_timing(meter)};\n{describe_peak_gain(meter)}."
    for gpu in result["gpus"]:
        if gpu["verdict"] in ADVICE:
            yield f"! {gpu['uuid']} {ADVICE[gpu['verdict']]}"
    yield from (f"! {warning}" for warning in result["warnings"])


def _shown(value: float | None, form: str) -> str:
    return "unknown" if value is None else form.format(value)

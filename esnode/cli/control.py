"""`esnode control`. Pausing also works when the agent is down, by writing the pause file.

The agent's controllers propose actions, and its *guardrails* decide on each proposal. In the JSON
of a decision, `word` is the verdict (``do``, ``would`` in observe mode, or a refusal), and `line`
is its reason. A *lease* is a temporary change that the agent reverts by itself. A controller's
*budget* is its allowed number of actions per hour, and `trouble` is an error that disables all
controllers.
"""

import json
from pathlib import Path

import click

from cluster.base import system
from esnode.base.clock import unix_seconds
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_NOT_ALLOWED, EXIT_USAGE, fail
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import control_endpoint, exits_on_error, state_folder
from esnode.cli.shared.options import with_socket as with_socket_option
from esnode.cli.shared.remote import is_remote
from esnode.cli.shared.text import echo, fitted
from esnode.model.documents.control import (
    ControlPause,
    ControlStatus,
    ThermalLimit,
)
from esnode.model.routes.control import (
    CONTROL_STATUS,
    PAUSE_CONTROL,
    RESUME_CONTROL,
    UNDO_CONTROL,
)
from esnode.views.text.decisions import evidence_text, verdict_line
from esnode.views.text.gpu_names import named_gpus
from esnode.views.text.text import sanitize_document

PATH = "/v1/control/rules"
SCHEMA = "esnode.control/"
FEATURES = ("thermal", "preemption", "sharing", "migration", "policy", "scheduler", "overdraw")


@click.group(cls=CommandGroup)
def control() -> None:
    """Inspect, pause and undo this node's automatic actions.

    Each controller is off, observes (reports what it would do) or enforces. control_mode sets all
    of them; control_thermal, control_preemption, control_sharing, control_migration,
    control_scheduler and enforcement_mode (policy) override it. A pause survives restarts and
    never raises a power cap.

    \b
      esnode control status
      esnode control plan                    what would be done now
      esnode control pause --reason "fans are being changed"
      esnode control resume
      esnode why GPU-1a2b                    what was decided about it, and why

    To pause without the CLI, touch STATE_DIR/control/PAUSED or send SIGUSR2 to the agent.

    Exit codes: 0 success, 1 failure (plan: actions are proposed), 2 usage error, 3 agent
    unreachable, 4 permission denied.
    """


@control.command()
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.control/1).")
@with_socket_option
@click.pass_context
@exits_on_error
def status(ctx: click.Context, socket_path: str | None, *, as_json: bool) -> None:
    """Show modes, budgets, pauses and leases.

    \b
      esnode control status --json
    """
    document = _fetch(ctx, socket_path)
    if as_json:
        echo(json.dumps(document))
        return
    for line in status_lines(document):
        echo(fitted(line, indent=12))


@control.command()
@click.option("--feature", metavar="NAME", help="Show only this controller.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.control_plan/1).")
@with_socket_option
@click.pass_context
@exits_on_error
def plan(
    ctx: click.Context, socket_path: str | None, feature: str | None, *, as_json: bool
) -> None:
    """Show proposed actions and whether guardrails allow them. Exits with 1 if there are any.

    \b
      esnode control plan --feature thermal
    """
    document = _fetch(ctx, socket_path)
    decisions = [
        decision
        for decision in document["decisions"]
        if feature in (None, decision["feature"]) and not decision.get("is_over")
    ]
    if as_json:
        echo(json.dumps({"schema": "esnode.control_plan/1", "decisions": decisions}))
    elif not decisions:
        echo("no actions proposed")
    else:
        decisions = sanitize_document(decisions)
        for step in decisions:
            lines = (
                f"{step['feature']}: {step['action']}: {step['target']}",
                f"  {verdict_line(step)}",
                f"  so that {step['expects']}",
                f"  because {evidence_text(step)}",
            )
            for line in lines:
                echo(named_gpus(line, document.get("gpu_indices", {})))
    if decisions:
        ctx.exit(EXIT_DEGRADED)


@control.command()
@click.argument("feature", required=False)
@click.option("--reason", default="", metavar="TEXT", help="Shown by `control status`.")
@with_socket_option
@click.pass_context
@exits_on_error
def pause(ctx: click.Context, feature: str | None, socket_path: str | None, reason: str) -> None:
    """Pause the controller FEATURE, or all controllers, within a second and until resumed.

    This affects only this node, and not rack power; `esnode cluster freeze` stops that too.

    \b
      esnode control pause thermal --reason "fans are being changed"
    """
    _pause_or_resume(ctx, socket_path, "pause", feature, reason)


@control.command()
@click.argument("feature", required=False)
@with_socket_option
@click.pass_context
@exits_on_error
def resume(ctx: click.Context, feature: str | None, socket_path: str | None) -> None:
    """Resume FEATURE, or all controllers. Also resets tripped circuit breakers and retries.

    \b
      esnode control resume thermal
    """
    _pause_or_resume(ctx, socket_path, "resume", feature, "")


@control.command()
@click.argument("lease", required=False)
@click.option("--all", "is_all", is_flag=True, help="Revert all leases.")
@with_socket_option
@click.pass_context
@exits_on_error
def undo(ctx: click.Context, lease: str | None, socket_path: str | None, *, is_all: bool) -> None:
    """Revert a temporary change (a lease). Never raises a power cap.

    \b
      esnode control undo act-12
      esnode control undo --all
    """
    from esnode.client.routes import fetch

    if (lease is None) is not is_all:
        fail("name one lease, or pass --all; `esnode control status` lists them", code=EXIT_USAGE)
    order = {} if lease is None else {"lease": lease}
    fetch(control_endpoint(ctx, socket_path), UNDO_CONTROL, body=order)
    echo("reverted")


def _fetch(ctx: click.Context, socket_path: str | None) -> ControlStatus:
    from esnode.client.routes import fetch

    return fetch(control_endpoint(ctx, socket_path), CONTROL_STATUS)


def _pause_or_resume(
    ctx: click.Context, socket_path: str | None, verb: str, feature: str | None, reason: str
) -> None:
    """Ask the agent to `verb`, which is "pause" or "resume", one feature or all of them.

    If the local agent is down, edit its pause files, which it reads when it starts.
    """
    from esnode.client import AgentUnreachable
    from esnode.client.routes import fetch

    order = {key: value for key, value in (("feature", feature), ("reason", reason)) if value}
    result = f"{feature or 'automatic control'} is {verb}d on this node"
    route = PAUSE_CONTROL if verb == "pause" else RESUME_CONTROL
    freeze = None
    try:
        freeze = fetch(control_endpoint(ctx, socket_path), route, body=order).get("freeze")
    except AgentUnreachable as error:
        if is_remote(ctx):
            raise
        _edit_pause_files(state_folder(ctx), verb, feature or "", reason)
        echo(f"note: {error}", err=True)
        echo(f"{result}: takes effect when the agent starts")
    else:
        echo(result)

    if verb == "pause" and not feature:
        echo(
            "Not paused: other nodes, running jobs, and rack power, which still changes this "
            "node's GPU limits. To fix all limits, run `esnode cluster freeze --reason TEXT`."
        )
    elif verb == "resume" and freeze:
        echo("Migration and policies stay stopped until `esnode cluster unfreeze`.")


def _edit_pause_files(state: Path, verb: str, feature: str, reason: str) -> None:
    """Pause or resume by editing the pause files directly."""
    from esnode.control.audit.files import FOLDER
    from esnode.control.guardrails.rules import Pause
    from esnode.control.kill_switch import end_pause, make_pause

    if feature and feature not in FEATURES:
        fail(f"no feature {feature!r}; there are {', '.join(FEATURES)}", code=EXIT_USAGE)
    if verb == "pause":
        pause = Pause(reason=reason, by=system.user_name(), at_unix_seconds=unix_seconds())
        error = make_pause(state / FOLDER, feature, pause)
    else:
        error = "; ".join(
            filter(None, (end_pause(state / FOLDER, name) for name in _files(feature)))
        )
    if error:
        fail(error, code=EXIT_NOT_ALLOWED)


def _files(feature: str) -> tuple[str, ...]:
    """Return the names of the pause files to remove. The name "" is the pause of all
    controllers.
    """
    return (feature,) if feature else ("", *FEATURES)


def status_lines(document: ControlStatus) -> list[str]:
    """The text of `esnode control status`."""
    document = sanitize_document(document)
    # `trouble` is the JSON key of the reason why no automatic action may run.
    lines = []
    if document["trouble"]:
        lines.append(f"automatic actions are disabled: {document['trouble']}")
    if document["pause"]:
        lines.append(f"ALL PAUSED: {_pause_line(document['pause'])}")
    if freeze := document.get("freeze"):
        lines.append(f"migration and policy are paused {_pause_line(freeze)}")
    for feature in document["features"]:
        left = (
            f"{feature['budget_remaining']} of {feature['budget_per_hour']} actions per hour left"
        )
        lines.append(f"{feature['name']:<12}{feature['mode']:<9}{left}")
        lines.append(f"            {feature['summary']}")
        if feature["pause"]:
            lines.append(f"            paused: {_pause_line(feature['pause'])}")
        if feature["tripped"]:
            lines.append(f"            circuit breaker tripped: {feature['tripped']}")
    lines += [
        f"cannot {ability['name']} (needed by {', '.join(ability['needed_by'])}): "
        f"{ability['reason']}"
        for ability in document.get("abilities", ())
        if not ability["is_able"]
    ]
    lines += [
        f"{'-' if condition['severity'] == 'info' else '!'} {condition['text']}"
        for condition in document.get("conditions", ())
    ]
    lines += map(_held_line, document.get("held_limits", ()))
    lines += [
        f"lease {lease['id']}: {lease['kind']} of {lease['target']}, "
        f"{lease['left_seconds']:.0f} s left"
        for lease in document["leases"]
    ]
    return lines


def _held_line(lease: ThermalLimit) -> str:
    """Describe a GPU whose power limit the thermal controller has lowered."""

    def watts(value: int | None) -> str:
        return "-" if value is None else f"{value} W"

    state = "recovering" if lease["is_returning"] else lease["word"]
    history = f"{watts(lease['in_force_watts'])} in force, {watts(lease['before_watts'])} before"
    index = "" if lease.get("index") is None else f"GPU {lease['index']}, "
    return f"thermal limit: {index}{lease['gpu']} at {watts(lease['watts'])} ({history}): {state}"


def _pause_line(pause: ControlPause) -> str:
    return f"by '{pause['by']}' since {pause['at']}: {pause['reason'] or 'no reason'}"

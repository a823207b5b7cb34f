"""`esnode why`: current decisions from the agent, and past ones from the audit log."""

import json

import click

from esnode.cli.audit import audit_folder, exit_if_unreadable
from esnode.cli.jobs.routing import with_routing
from esnode.cli.shared.context import EXIT_DEGRADED
from esnode.cli.shared.forwarding import forwarding_session
from esnode.cli.shared.options import control_endpoint, exits_on_error, note
from esnode.cli.shared.remote import is_remote
from esnode.cli.shared.text import echo, fitted, terminal_width
from esnode.cli.why_place import advice_for_node, explain_place
from esnode.client import AgentRefused, AgentUnreachable
from esnode.sdk.why.answer import Answer
from esnode.sdk.why.explanation import Explanation, explain
from esnode.sdk.why.past_decisions import PastDecisions, fetch_log, read_log_folder
from esnode.sdk.why.subject import Subject, resolve_on_node
from esnode.views.text.why import answer_lines, nothing_found_text


@click.command()
@click.argument("what")
@click.option(
    "-n", "count", type=click.IntRange(1), default=10, show_default=True, help="Number of entries."
)
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.why/1).")
@with_routing
@click.pass_context
@exits_on_error
def why(
    ctx: click.Context, what: str, count: int, socket_path: str | None, *, as_json: bool
) -> None:
    """Show how much slower WHAT is, its incidents (newest first) and the decisions about it.

    WHAT is an esnode job, Slurm job id or NAMESPACE/POD on any node, a node, a rack, or a local
    GPU, pid or unit.
    Only a rule's first action is shown with its reasons; give an action's ID to see its own.

    \b
      esnode why GPU-1a2b
      esnode why "GPU 0"
      esnode why train
      esnode why r01
      esnode why act-12

    Exit codes: 0 explained, 1 nothing found, 2 usage error, 3 node unreachable, 4 permission
    denied.
    """
    if not what.strip():
        raise click.UsageError("WHAT is empty; name a job, node, rack, GPU, pid, pod or unit")
    now = _read_present(ctx, socket_path, what, count)
    advice = ""
    if node := now.node_short_of_budget:
        advice = advice_for_node(control_endpoint(ctx, socket_path), node)
    place = None
    if now.may_be_place:
        place = explain_place(ctx, control_endpoint(ctx, socket_path), what)
    answer = Answer(now=now, past=_read_past(ctx, socket_path, now, count))

    if as_json:
        extra = {"advice": advice or None, "place": place and place._asdict()}
        echo(json.dumps(answer.document() | extra, indent=2))
    else:
        for sentence in place.sentences if place else ():
            echo(fitted(sentence))
        for line in answer_lines(answer, advice, terminal_width()):
            echo(line)
    for gap in now.gaps:
        note(f"note: {gap}")
    # Past decisions add nothing to the present state of a node or rack, or of a listed job.
    if answer.past.gap and not (place or answer.listed_jobs):
        note(f"note: {answer.past.gap}")
    if answer.is_empty and not place:
        note(nothing_found_text(answer))
        ctx.exit(EXIT_DEGRADED)


def _read_present(
    ctx: click.Context, socket_path: str | None, what: str, count: int
) -> Explanation:
    """Ask the agent. If the local agent does not respond, its audit log can still answer."""
    try:
        endpoint = control_endpoint(ctx, socket_path)
        subject, control = resolve_on_node(endpoint, what)
    except (AgentUnreachable, AgentRefused) as error:
        if is_remote(ctx):
            raise
        note(f"{error}; showing the audit log only")
        return Explanation(subject=Subject(term=what, meanings=(what,)), error=str(error))
    return explain(forwarding_session(ctx, endpoint), subject, control, count)


def _read_past(
    ctx: click.Context, socket_path: str | None, now: Explanation, count: int
) -> PastDecisions:
    if is_remote(ctx):
        return fetch_log(control_endpoint(ctx, socket_path), now, count)
    folder = audit_folder(ctx)
    with exit_if_unreadable(folder):
        return read_log_folder(folder, now, count)

"""`esnode cluster events`: list events, or stream them across agent restarts."""

import json
import re
import time
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, cast

import click

from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail, wants_color
from esnode.cli.shared.options import exits_on_error, note, query_endpoint
from esnode.cli.shared.since import is_since, parse_since
from esnode.cli.shared.text import echo, echo_colored, terminal_width
from esnode.model.documents.events import ClusterEvent, ClusterEventList
from esnode.model.routes.cluster import CLUSTER_EVENTS, TIMELINE
from esnode.sdk.base.errors import parsing_response
from esnode.views.text.cluster_text import Painter, cell_text, colored, cut, figure, plain
from esnode.views.text.event_filter import EVENT_TYPES, MigrationFolder, event_type
from esnode.views.text.events import what_and_why
from esnode.views.text.text import table_row

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint, ServerSentEvent
    from esnode.model.routes.route import Query

PATH = "/v1/cluster/events"
TIMELINE_SECONDS = 30.0
SCHEMA = "esnode.cluster_events/"
RECONNECT_SECONDS = (0.5, 1.0, 2.0, 5.0)
"""Reconnect delays; the last one repeats."""
_SLOWDOWN = "slowdown"
"""The plain name of the event type `rca`."""


@click.command()
@click.option(
    "--follow", "-f", "--watch", "-w", is_flag=True, help="Print new events as they arrive."
)
@click.option(
    "--since",
    metavar="TIME|ID",
    help="Only events newer than an age (1h), a UTC time (2026-11-30T12:00, yesterday) or an "
    "event id (41).",
)
@click.option(
    "--json",
    "as_json",
    is_flag=True,
    help="As JSON (esnode.cluster_events/1); with --follow one event a line.",
)
@click.option("--node", metavar="NODE", help="Only events about this node.")
@click.option("--job", metavar="JOB", help="Only events about this job, by name or id.")
@click.option(
    "--type",
    "types",
    multiple=True,
    metavar="TYPE,...",
    help="Only these types, e.g. member, operator, job, gpu, control.",
)
@click.option("--steps", "with_steps", is_flag=True, help="Show every step of a migration.")
@click.pass_context
@exits_on_error
def events(
    ctx: click.Context,
    follow: bool,
    since: str | None,
    as_json: bool,
    node: str | None = None,
    job: str | None = None,
    types: tuple[str, ...] = (),
    with_steps: bool = False,
) -> None:
    """Show what happened: membership, operator commands, jobs, faults and automatic actions.

    With --since TIME, --node or --job, the stored events of all nodes are merged; the exit code is
    1 if a node did not answer. Otherwise, and with --follow, the events are those that this agent
    has seen since it started. --follow reconnects when the agent restarts. A migration is one
    line; --steps and --json include its steps.

    \b
    esnode cluster events --since 1h
    esnode cluster events --since 1d --type operator,member
    esnode cluster events --job train
    esnode cluster events --follow
    esnode cluster events --follow --json --since 41
    """
    from esnode.client.routes import fetch

    after = None
    start = None
    if since is not None:
        try:
            after = int(since)
        except ValueError:
            start = parse_since(since)
    # Matches a date such as 20261130, or a Unix time of ten or more digits.
    if after is not None and re.fullmatch(r"20\d\d[01]\d[0-3]\d|\d{10,}", str(after)):
        raise click.BadParameter(
            f"{after} looks like a date or a Unix time, not an event id; write e.g. 2026-11-30, "
            "2026-11-30T12:00:00Z or 1h",
            param_hint="'--since'",
        )
    if after is not None and after < 0:
        raise click.BadParameter("an event id cannot be negative", param_hint="'--since'")
    if (node or job) and (follow or after is not None):
        raise click.UsageError("--node and --job cannot be combined with --follow or an event id")
    wanted = _parse_types(types)
    endpoint = query_endpoint(ctx)
    rows = EventLines(colored if wants_color(ctx) else plain, terminal_width())
    if follow:
        is_shown = _selector(wanted, (), is_folded=not (with_steps or as_json))
        try:
            _follow(
                lambda: query_endpoint(ctx, known=endpoint),
                after,
                start,
                None if as_json else rows,
                is_shown,
            )
        except KeyboardInterrupt:
            return
    else:
        if start is not None or node or job:
            document = _fetch_timeline(endpoint, start, node, job)
        else:
            document = fetch(endpoint, CLUSTER_EVENTS)
        with parsing_response(endpoint.shown):
            is_shown = _selector(wanted, document["events"], is_folded=not (with_steps or as_json))
            shown = document | {"events": list(filter(is_shown, document["events"]))}
            present = {event_type(event) for event in document["events"]}
        absent = sorted(wanted - present) if present else []
        if as_json or shown["events"] or not absent:
            _list(endpoint, shown, after, start, rows, as_json=as_json)
        if absent:
            note(f"no events of type {_names(absent)}; there are: {_names(present)}")
        _report_missing(ctx, document, node)


def _names(types: Iterable[str]) -> str:
    return ", ".join(sorted(_SLOWDOWN if name == "rca" else name for name in types))


def _parse_types(options: Sequence[str]) -> set[str]:
    """Return the event types that the `--type` options name."""
    types = {name.strip().lower() for text in options for name in text.split(",")} - {""}
    types = {"rca" if name == _SLOWDOWN else name for name in types}
    if unknown := sorted(types.difference(EVENT_TYPES)):
        raise click.BadParameter(
            f"unknown event type {', '.join(unknown)}; the types are: {_names(EVENT_TYPES)}",
            param_hint="'--type'",
        )
    return types


def _selector(
    types: set[str], known: Sequence[ClusterEvent], *, is_folded: bool
) -> Callable[[ClusterEvent], bool]:
    """Return a filter that must be called once for each event, in time order.

    With `is_folded`, it hides the single steps of a migration that has a summary event.
    """
    migration_filter = MigrationFolder(known)
    return lambda event: (
        (not is_folded or migration_filter.is_shown(event))
        and (not types or event_type(event) in types)
    )


class EventLines:
    """Formats streamed events. Columns only grow, so consecutive lines stay aligned."""

    def __init__(self, paint: Painter, width: int | None) -> None:
        self._paint = paint
        self._width = width
        self._widths = [len("2026-11-30 12:04:31"), 8, 16]
        """The widths of TIME, NODE and EVENT. REASON takes the rest of the line."""

    @property
    def header(self) -> str:
        """The header line."""
        return self._line("TIME (UTC)", "NODE", "EVENT", "REASON")

    def make_room(self, events: Sequence[ClusterEvent]) -> None:
        """Widen the columns to fit these events."""
        for event in events:
            cells = _cells(event)[: len(self._widths)]
            self._widths = [max(pair) for pair in zip(self._widths, map(len, cells), strict=True)]

    def line(self, event: ClusterEvent) -> str:
        """Format one event."""
        self.make_room([event])
        return self._line(*_cells(event), state=str(event.get("after")))

    def _line(self, *cells: str, state: str = "") -> str:
        time, node, what, reason = cells
        if self._width is not None:
            # Each of the three gaps between columns is two characters wide.
            reason = cut(reason, max(20, self._width - sum(self._widths) - 6))
        return table_row((time, node, self._paint(what, state), reason), (*self._widths, 0))


def _cells(event: ClusterEvent) -> tuple[str, str, str, str]:
    timestamp = cell_text(event.get("at"))
    # 2026-11-30T12:04:31Z becomes 2026-11-30 12:04:31.
    when = f"{timestamp[:10]} {timestamp[11:19]}" if len(timestamp) >= 19 else timestamp
    what, reason = what_and_why(event)
    return when, cell_text(event.get("node", event.get("subject"))), what, reason


def _fetch_timeline(
    endpoint: AgentEndpoint, start: float | None, node: str | None, job: str | None
) -> ClusterEventList:
    """Fetch the stored events of all nodes."""
    from esnode.client import AgentRefused
    from esnode.client.routes import fetch

    query: Query = {"since": start or 0, "node": node or "", "job": job or ""}
    try:
        return fetch(endpoint, TIMELINE, query=query, timeout_seconds=TIMELINE_SECONDS)
    except AgentRefused as error:
        if error.status != 404 or node or job:
            raise
    note("warning: the agent is too old to query other nodes; showing its own events")
    return fetch(endpoint, CLUSTER_EVENTS)


def _report_missing(ctx: click.Context, document: ClusterEventList, node: str | None) -> None:
    """Name the nodes whose events are incomplete."""
    unreachable = document.get("unreachable", {})
    if node and not document["events"] and node not in (*document["nodes"], *unreachable):
        fail(f"unknown node {node!r}; `esnode nodes` lists the nodes", code=EXIT_USAGE)
    if truncated := document.get("truncated"):
        note(f"warning: older events of {', '.join(truncated)} are omitted; use --node or --job")
    for name, reason in unreachable.items():
        note(f"warning: {name} did not answer ({reason}); its events are missing")
    if unreachable:
        ctx.exit(EXIT_DEGRADED)


def _list(
    endpoint: AgentEndpoint,
    document: ClusterEventList,
    after: int | None,
    start: float | None,
    rows: EventLines,
    *,
    as_json: bool,
) -> None:
    """Print the events after the event ID `after` and the Unix time `start`."""
    with parsing_response(endpoint.shown):
        shown = [
            event
            for event in document["events"]
            if (after is None or event["id"] > after) and is_since(event.get("at"), start)
        ]
        rows.make_room(shown)
        lines = [rows.header, *map(rows.line, shown)]
    if as_json:
        echo(json.dumps(document | {"events": shown}, indent=2))
    elif shown:
        echo_colored("\n".join(lines))
    elif start is not None:
        note("no events in that period")
    else:
        note("no events yet" if after is None else f"no events after {after}")


def _follow(
    current_endpoint: Callable[[], AgentEndpoint],
    after: int | None,
    start: float | None,
    rows: EventLines | None,
    is_shown: Callable[[ClusterEvent], bool],
) -> None:
    """Stream events across agent restarts; as JSON if `rows` is None.

    The stream resumes after the event with the id `after`. An error is fatal if the agent has never
    answered. After that, an unreachable agent or a server error causes a reconnect.
    """
    from esnode import client

    last_id = "" if after is None else str(after)
    has_answered = False
    header = None if rows is None else rows.header
    reconnect_count = 0
    while True:
        reason = "the agent ended the stream"
        try:
            path = f"{PATH}?follow=1"
            for message in client.follow(current_endpoint(), path, last_event_id=last_id):
                if reconnect_count:
                    note("reconnected to the agent")
                has_answered = True
                reconnect_count = 0
                last_id = message.event_id or last_id
                if (line := _line(message, start, rows, is_shown)) is not None:
                    echo_colored(line if header is None else f"{header}\n{line}")
                    header = None
            has_answered = True
        except client.AgentUnreachable as error:
            if not has_answered:
                raise
            reason = str(error)
        except client.AgentRefused as error:
            if not has_answered or error.status not in (0, 500, 502, 503, 504):
                raise
            reason = str(error)
        if not reconnect_count:
            note(f"{reason}; reconnecting")
        time.sleep(RECONNECT_SECONDS[min(reconnect_count, len(RECONNECT_SECONDS) - 1)])
        reconnect_count += 1


def _line(
    message: ServerSentEvent,
    start: float | None,
    rows: EventLines | None,
    is_shown: Callable[[ClusterEvent], bool],
) -> str | None:
    """Format a streamed event; None if it is malformed, filtered out or older than `start`."""
    try:
        received = json.loads(message.data)
    except ValueError:
        return None
    if not isinstance(received, dict) or figure(received.get("id")) is None:
        return None
    event = cast("ClusterEvent", received)
    if not is_shown(event) or not is_since(event.get("at"), start):
        return None
    return json.dumps(event) if rows is None else rows.line(event)

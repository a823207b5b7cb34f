"""`esnode events`: GPU and kernel error events, and the telemetry recorded around them.

For a serious event, the agent's *flight recorder* stores the GPU's samples from a minute before to
a minute after. They are under the key `flight` of the event's document.
"""

import json
import math
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, cast

import click

from esnode.base.text import UNKNOWN, number, size
from esnode.cli.shared.context import EXIT_USAGE, fail, wants_color
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import (
    control_endpoint,
    exits_on_error,
    note,
    query_endpoint,
    with_socket,
)
from esnode.cli.shared.since import is_since, with_since
from esnode.cli.shared.text import echo, echo_colored, fitted
from esnode.model.documents.gpu_events import FlightDocument, FlightSampleRow, GpuEvent
from esnode.model.routes.node import GPU_EVENT, GPU_EVENTS, RESOLVE_GPU_EVENTS, VERSIONED_STATUS
from esnode.sdk.base.errors import parsing_response
from esnode.views.text.text import printable, table

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

PATH = "/v1/events"
SCHEMA = "esnode.events/"
RECONNECT_SECONDS = 2.0
ROWS_MAX = 60
"""Flight recorder samples shown as text; --json has all of them."""
_COLORS = {"fatal": "red", "degraded": "yellow"}

Event = GpuEvent


@click.group(cls=CommandGroup, invoke_without_command=True)
@click.option("--gpu", metavar="GPU", help="Filter by GPU: index, UUID or UUID prefix.")
@with_since
@click.option(
    "--follow", "-f", "is_following", is_flag=True, help="Print new events as they arrive."
)
@click.option(
    "--json",
    "as_json",
    is_flag=True,
    help="As JSON (esnode.events/1); with --follow one event a line.",
)
@click.pass_context
@exits_on_error
def events(
    ctx: click.Context,
    gpu: str | None,
    *,
    is_following: bool,
    as_json: bool,
    since: float | None = None,
) -> None:
    """List GPU and kernel error events, with recommended actions.

    Covers Xids, lost GPUs, memory and PCIe errors, and OOM kills. Repeats within a minute are
    merged. `esnode xid NUMBER` explains an Xid.

    \b
      esnode events --gpu GPU-1a2b
      esnode events --gpu 4 --since 1h
      esnode events --follow
      esnode events show 12
    """
    from esnode.client.routes import fetch

    if ctx.invoked_subcommand is not None:
        return
    endpoint = query_endpoint(ctx)
    is_colored = wants_color(ctx)
    if gpu is not None and gpu.isdecimal():
        gpu = _uuid_of(endpoint, gpu)
    if is_following:
        try:
            _follow(ctx, endpoint, gpu, since, is_colored=is_colored, as_json=as_json)
        except KeyboardInterrupt:
            return
        return

    document = fetch(endpoint, GPU_EVENTS)
    with parsing_response(endpoint.shown):
        shown = [
            event
            for event in document["events"]
            if _matches_gpu(event, gpu) and _is_recent(event, since)
        ]
        lines = [line for event in shown for line in event_lines(event, is_colored=is_colored)]
    if as_json:
        echo(json.dumps(document | {"events": shown}, indent=2))
    elif lines:
        echo_colored(fitted("\n".join(lines), indent=6))
    else:
        note("no events" + (f" for {gpu}" if gpu else "") + (" in that period" if since else ""))
        note("These are this node's error events. For all changes, run `esnode cluster events`.")


@events.command()
@click.argument("event_id", metavar="ID", type=click.IntRange(1))
@click.option(
    "--json", "as_json", is_flag=True, help="As JSON (esnode.events/1), with all samples."
)
@click.pass_context
@exits_on_error
def show(ctx: click.Context, event_id: int, *, as_json: bool) -> None:
    """Show an event and the GPU's telemetry from a minute before to a minute after.

    \b
      esnode events show 12
      esnode events show 12 --json
    """
    from esnode.client.routes import fetch

    endpoint = query_endpoint(ctx)
    document = fetch(endpoint, GPU_EVENT, str(event_id))
    if as_json:
        echo(json.dumps(document, indent=2))
        return
    with parsing_response(endpoint.shown):
        event = document["event"]
        flight = document["flight"]
        lines = ["the event is no longer retained"] if event is None else _details(event)
        lines += ["", *_flight_lines(flight)]
    echo(fitted("\n".join(lines), indent=13))


@events.command()
@click.argument("gpu", metavar="GPU")
@with_socket
@click.pass_context
@exits_on_error
def resolve(ctx: click.Context, socket_path: str | None, gpu: str) -> None:
    """Clear the fault flag of a repaired GPU.

    GPU is a UUID or a UUID prefix. The agent detects resets, reboots and driver reloads
    automatically; use this command after other repairs.

    \b
      esnode events resolve GPU-1a2b
    """
    from esnode.client.routes import fetch

    endpoint = control_endpoint(ctx, socket_path)
    document = fetch(endpoint, RESOLVE_GPU_EVENTS, body={"gpu": gpu})
    for line in document["resolved"]:
        echo(f"resolved: {line}")


def event_lines(event: Event, *, is_colored: bool) -> list[str]:
    """Format an event, followed by advice if it is fatal or degraded."""
    severity = printable(event["severity"])
    color = _COLORS.get(severity) if is_colored else None
    title = printable(event["title"])
    times = f" x{event['count']}" if event["count"] > 1 else ""
    head = "  ".join(
        (
            f"{event['id']:>4}",
            _timestamp(event["at"]),
            click.style(f"{severity:<11}", fg=color) if color else f"{severity:<11}",
            f"{title}{times}",
            _subject(event),
        )
    )
    lines = [head.rstrip()]
    if severity in _COLORS:
        meaning = event["meaning"] if event["action"] == "nothing" else None
        lines.append(f"{'':>6}{printable(meaning or event['advice'])}")
    return lines


def _follow(
    ctx: click.Context,
    endpoint: AgentEndpoint,
    gpu: str | None,
    since: float | None,
    *,
    is_colored: bool,
    as_json: bool,
) -> None:
    """Stream events across agent restarts; event ids are persistent.

    An unreachable agent is an error only if it has never answered.
    """
    from esnode import client

    last_id = ""
    has_answered = False
    has_warned = False
    while True:
        reason = "the agent ended the stream"
        try:
            for message in client.follow(endpoint, f"{PATH}?follow=1", last_event_id=last_id):
                if has_warned:
                    note("reconnected to the agent")
                has_answered = True
                has_warned = False
                last_id = message.event_id or last_id
                event: GpuEvent = json.loads(message.data)
                if not (_matches_gpu(event, gpu) and _is_recent(event, since)):
                    continue
                lines = event_lines(event, is_colored=is_colored)
                echo_colored(json.dumps(event) if as_json else fitted("\n".join(lines), indent=6))
            has_answered = True
        except client.AgentUnreachable as error:
            if not has_answered:
                raise
            reason = str(error)
        if not has_warned:
            note(f"{reason}; reconnecting")
            has_warned = True
        time.sleep(RECONNECT_SECONDS)
        endpoint = query_endpoint(ctx, known=endpoint)


def _uuid_of(endpoint: AgentEndpoint, index: str) -> str:
    """Resolve a GPU index. Events are stored by UUID, because indices can change."""
    from esnode.client.routes import fetch

    document = fetch(endpoint, VERSIONED_STATUS)
    with parsing_response(endpoint.shown):
        uuids = {gpu["gpu"]: str(gpu["uuid"]) for gpu in document["gpus"]}
    if index not in uuids:
        fail(
            f"--gpu {index}: no GPU has this index now; name it by its UUID, as `esnode events` "
            "without --gpu shows it",
            code=EXIT_USAGE,
        )
    return uuids[index]


def _matches_gpu(event: Event, gpu: str | None) -> bool:
    return gpu is None or str(event.get("gpu") or "").lower().startswith(gpu.lower())


def _is_recent(event: Event, since: float | None) -> bool:
    """Whether an event is in the period. A repeated event counts by its last occurrence."""
    return is_since(event.get("last_at") or event["at"], since)


def _timestamp(text: object) -> str:
    shown = printable(str(text))
    return f"{shown[:10]} {shown[11:19]}" if len(shown) >= 19 else shown


def _subject(event: Event) -> str:
    words = [event.get("gpu"), event.get("process") and f"by {event['process']}"]
    return printable("  ".join(str(word) for word in words if word))


def _details(event: Event) -> list[str]:
    times = event["count"]
    again = f"{_timestamp(event['last_at'])}, {times} times in all" if times > 1 else ""
    rows = (
        ("event", event["title"]),
        ("severity", event["severity"]),
        ("meaning", event["meaning"]),
        ("action", event["advice"]),
        ("GPU", event["gpu"]),
        ("PCI address", event["pci_address"]),
        ("process", event["process"]),
        ("first", _timestamp(event["at"])),
        ("last", again),
        ("source", " and ".join(event["sources"])),
        ("message", event["text"]),
    )
    return [f"{name:<12} {printable(str(value))}" for name, value in rows if value]


def _flight_lines(flight: FlightDocument | None) -> list[str]:
    if flight is None:
        return [
            "No samples: telemetry is recorded only for serious GPU events that the "
            "agent sees live."
        ]
    samples = [
        cast("FlightSampleRow", dict(zip(flight["columns"], row, strict=True)))
        for row in flight["samples"]
    ]
    began = flight["began_at_unix_seconds"]
    rows = [_sample_row(sample, began) for sample in _downsample(samples)]
    header = (
        "SECONDS", "GPU", "LIMIT", "NODE", "TEMP", "MEMORY", "UTIL", "USED", "CLOCK", "THROTTLE",
    )  # fmt: skip
    lines = [table(header, rows, right=range(9))] if rows else ["no samples"]
    if not flight["is_over"]:
        lines.append("(incomplete: still recording, or the agent stopped while recording)")
    return lines


def _downsample(samples: Sequence[FlightSampleRow]) -> Sequence[FlightSampleRow]:
    step = math.ceil(len(samples) / ROWS_MAX) or 1
    return samples[::step]


def _sample_row(sample: FlightSampleRow, started_at: float) -> tuple[str, ...]:
    seconds = f"{sample['at_unix_seconds'] - started_at:+.1f}"
    if not sample["is_up"]:
        node = number(sample["node_power_watts"], " W")
        return (seconds, UNKNOWN, UNKNOWN, node, *[UNKNOWN] * 5, "no answer")
    busy = sample["utilization_ratio"]
    clock = sample["clock_sm_hertz"]
    return (
        seconds,
        number(sample["power_watts"], " W"),
        number(sample["power_limit_watts"], " W"),
        number(sample["node_power_watts"], " W"),
        number(sample["temperature_celsius"], " C"),
        number(sample["memory_temperature_celsius"], " C"),
        number(None if busy is None else busy * 100, "%"),
        size(sample["memory_used_bytes"]),
        number(None if clock is None else clock / 1e6, " MHz"),
        # Idle is not throttling, as in `esnode status`.
        ", ".join(reason for reason in sample["throttle_reasons"] if reason != "gpu_idle"),
    )

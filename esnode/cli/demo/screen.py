"""The live view of `esnode demo --nodes N`."""

import json
import random
import secrets
import sys
import time
from pathlib import Path

import click

from cluster.base.structs import dataclass, replace
from esnode.base.clock import monotonic_seconds
from esnode.base.text import watts_text
from esnode.cli.cluster.health import exit_code
from esnode.cli.cluster.screen import StatusOptions, render
from esnode.cli.demo.chaos import Chaos
from esnode.cli.demo.cluster import DemoCluster, DemoFailed, running_demo
from esnode.cli.demo.console import Caption, demo_console
from esnode.cli.demo.job import MigrationScenario
from esnode.cli.demo.power import DemoRacks, DemoRackState, budget_name
from esnode.cli.live import Screen
from esnode.cli.shared.context import EXIT_DEGRADED, fail, wants_color
from esnode.cli.shared.text import echo, echo_colored, terminal_width
from esnode.model.documents.cluster import ClusterStatus
from esnode.views.text.cluster_text import colored, plain
from esnode.views.text.tables.table import TableStyle

EVENTS_SHOWN = 8
FOLLOW_SECONDS = 8.0
"""Time for caps to follow load: 1 s to measure, 2 s to settle, 1 s to transfer."""
HEALTHY_SECONDS = 90.0
"""A node that was suspected several times stays degraded for about a minute."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterDemoOptions:
    """Options of the cluster demo."""

    nodes: int
    racks: int
    hardware: str
    budget_watts: int | None = None
    has_budget: bool = True
    is_once: bool = False
    as_json: bool = False
    seconds: float | None = None
    has_chaos: bool = False
    has_row: bool = False


def show_cluster(ctx: click.Context, folder: Path, options: ClusterDemoOptions) -> None:
    """Run the demo: settled once, or live until Ctrl-C."""
    is_colored = wants_color(ctx)
    style = TableStyle(paint=colored if is_colored else plain, width=terminal_width())
    code = 0
    try:
        with running_demo(
            folder,
            nodes=options.nodes,
            racks=options.racks,
            hardware=options.hardware,
            show_progress=_report,
        ) as demo:
            racks = _create_budgets(demo, options)
            if options.is_once:
                code = _show_once(demo, racks, style, options)
            else:
                screen = Screen(is_colored=is_colored)
                with demo_console(
                    demo.machines[0].folder, "power", demo.operator_folder
                ) as caption:
                    code = _show_live(demo, racks, caption or screen, style, options, folder)
    except DemoFailed as error:
        fail(f"demo failed: {error}", code=EXIT_DEGRADED)
    except KeyboardInterrupt:
        pass
    sys.exit(code)


def _create_budgets(demo: DemoCluster, options: ClusterDemoOptions) -> DemoRacks | None:
    if not options.has_budget:
        return None
    demo.settled()
    racks = DemoRacks(demo, options.budget_watts, has_row=options.has_row)
    racks.create_budgets(_report)
    demo.settled(has_budget=True)
    return racks


def _report(line: str) -> None:
    echo(line, err=True)


def _show_once(
    demo: DemoCluster, racks: DemoRacks | None, style: TableStyle, options: ClusterDemoOptions
) -> int:
    """Print the cluster once, after caps have followed the load."""
    if racks is not None:
        racks.shift(monotonic_seconds())
        time.sleep(FOLLOW_SECONDS)
    document, states = _wait_until_healthy(demo, racks)
    if options.as_json:
        echo(json.dumps(document, indent=2))
        return exit_code(document, None)
    echo_colored(render(document, StatusOptions(style=style)))
    for rack in states:
        echo_colored(f"\n{_rack_text(rack, style)}\n{_verdict_text(rack, style)}")
    is_over = racks is not None and _conclude(racks)
    return EXIT_DEGRADED if is_over else exit_code(document, None)


def _wait_until_healthy(
    demo: DemoCluster, racks: DemoRacks | None
) -> tuple[ClusterStatus, list[DemoRackState]]:
    """Return the first state without a warning, or the last one if the warnings persist.

    On a busy machine, an agent that starts slowly is suspected or stale for a while.
    """
    deadline = monotonic_seconds() + HEALTHY_SECONDS
    while True:
        document = demo.settled(has_budget=racks is not None)
        states = [] if racks is None else racks.states()
        is_verified = all(
            state.document
            and all(domain["grade"] == "A" for domain in state.document["currencies"])
            for state in states
        )
        if (is_verified and not exit_code(document, None)) or monotonic_seconds() > deadline:
            return document, states
        time.sleep(0.5)


def _show_live(
    demo: DemoCluster,
    racks: DemoRacks | None,
    screen: Screen | Caption,
    style: TableStyle,
    options: ClusterDemoOptions,
    folder: Path,
) -> int:
    """Play the demo and refresh the screen each second, until it ends; return the exit code.

    `screen` is either the demo's own full screen, or a function that shows a one-line caption.
    """
    chaos = Chaos(demo.machines, random.Random(secrets.randbits(64)))
    scenario = MigrationScenario(demo.machines, folder)
    events: list[str] = []
    started = monotonic_seconds()
    try:
        while options.seconds is None or monotonic_seconds() - started < options.seconds:
            now = monotonic_seconds()
            if options.has_chaos:
                chaos.play(now)
            load_shift = None if racks is None else racks.shift(now)
            scenario.play(now)
            events += [*chaos.events, *([load_shift] if load_shift else []), *scenario.events]
            chaos.events.clear()
            scenario.events.clear()
            del events[:-EVENTS_SHOWN]

            if isinstance(screen, Screen):
                _draw(demo, racks, screen, style, events)
            else:
                checks = [] if racks is None else racks.states()
                violations_text = "".join(
                    f"{rack.rack} exceeded its budget. "
                    for rack in checks
                    if rack.verdict.violation_count
                )
                latest = events[-1].rstrip(".") if events else "q exits"
                screen(f"Demo: {violations_text}{latest}. Web view: {demo.machines[0].web_address}")
            time.sleep(1.0)
    except KeyboardInterrupt:
        pass
    finally:
        chaos.end()
    if options.has_chaos:
        were = "agent was" if chaos.faults == 1 else "agents were"
        _report(f"{chaos.faults} {were} killed or stopped")
    return EXIT_DEGRADED if racks is not None and _conclude(racks) else 0


def _draw(
    demo: DemoCluster, racks: DemoRacks | None, screen: Screen, style: TableStyle, events: list[str]
) -> None:
    answer = demo.document()
    if answer is None:
        return
    name, document = answer
    head = (
        f"esnode demo  {len(demo.machines)} agents on this machine; view from {name}  (Ctrl-C to "
        "exit)"
    )
    states = [] if racks is None else racks.states()
    # Rack tables come last, because a small terminal cuts off the end.
    viewer = next(machine for machine in demo.machines if machine.name == name)
    blocks = [
        f"Web view: {viewer.web_address}",
        "\n".join(f"{rack.rack}: {_verdict_text(rack, style)}" for rack in states),
        _cluster_text(document, style, has_budget=racks is not None),
        "\n".join(events),
        *(_rack_text(rack, style) for rack in states),
    ]
    screen.draw(head, "\n\n".join(block for block in blocks if block))


def _cluster_text(document: ClusterStatus, style: TableStyle, *, has_budget: bool) -> str:
    """Render the cluster status, without the node table if rack tables show the nodes."""
    options = StatusOptions(style=style)
    return render(
        document,
        replace(options, parts=("summary",)) if has_budget else options,
    )


def _rack_text(rack: DemoRackState, style: TableStyle) -> str:
    from esnode.cli.power.screen import render as render_power

    if rack.document is None:
        return "no agent in this rack responds"
    return render_power(rack.document, style)


def _verdict_text(rack: DemoRackState, style: TableStyle) -> str:
    verdict = rack.verdict
    now = "-" if verdict.now_watts is None else watts_text(verdict.now_watts)
    over = style.paint(
        f"{verdict.violation_count} over", "critical" if verdict.violation_count else "ok"
    )
    return (
        f"hardware power limits: {now} of {watts_text(rack.budget_watts)}; "
        f"{verdict.instants:,} checks, {over}"
    )


def _conclude(racks: DemoRacks) -> bool:
    """Print each rack's final result; return whether any budget was exceeded."""
    is_over = False
    for rack, verdict in racks.conclude().items():
        allowed = racks.allowed_watts(rack)
        worst = "-" if verdict.worst_watts is None else watts_text(verdict.worst_watts)
        _report(
            f"{budget_name(rack)}: power limits peaked at {worst} of {watts_text(allowed)} "
            f"(budget less margin); {verdict.violation_count} of {verdict.instants:,} checks were "
            "over"
        )
        is_over = is_over or verdict.violation_count > 0
    return is_over

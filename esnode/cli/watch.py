"""The loop behind `--watch`."""

import json
import sys
import time
from collections.abc import Callable, Mapping
from typing import Any, cast

import click

from esnode.base.clock import monotonic_seconds
from esnode.cli.shared.options import note
from esnode.cli.shared.text import echo, echo_colored, terminal_width


def refresh[Document: Mapping[str, object]](
    read: Callable[[], Document],
    show: Callable[[Document, int | None], str],
    interval_seconds: float,
    *,
    as_json: bool,
) -> None:
    """Refresh until Ctrl-C. Retries an unreachable agent, but exits on an error response."""
    from esnode.cli.live import Screen
    from esnode.client import AgentUnreachable

    is_terminal = sys.stdout.isatty() and not as_json
    command = click.get_current_context().command_path
    screen = Screen(is_colored=False)
    next_at = monotonic_seconds()
    sequence = 0
    last_output = ""
    try:
        while True:
            sequence += 1
            try:
                document = read()
            except AgentUnreachable as error:
                if sequence == 1:
                    raise
                _report_unreachable(screen, str(error), last_output, sequence, is_terminal, as_json)
            else:
                if as_json:  # `show` only prints it
                    document = cast("Document", {**document, "seq": sequence})
                last_output = show(document, terminal_width())
                if is_terminal:
                    screen.draw(f"{command}   Ctrl-C to exit", last_output)
                else:
                    echo_colored(last_output if as_json else f"{last_output}\n")
            # Keep a fixed rate, but do not catch up after a slow refresh.
            next_at = max(next_at + interval_seconds, monotonic_seconds())
            time.sleep(max(0.0, next_at - monotonic_seconds()))
    except KeyboardInterrupt:
        if is_terminal:
            echo()


def _report_unreachable(
    screen: Any, error: str, last_output: str, sequence: int, is_terminal: bool, as_json: bool
) -> None:
    if as_json:
        echo(json.dumps({"schema": "esnode.error/1", "seq": sequence, "error": error}))
    elif is_terminal:
        screen.draw(f"AGENT UNREACHABLE, showing stale data: {error}", last_output)
    else:
        note(f"esnode: {error}")

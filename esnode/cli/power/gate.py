"""`esnode power gate`. Fails closed: exits with 0 only if the agent confirms an open gate."""

import json
import os
import signal
import sys
import time
from typing import TYPE_CHECKING

import click

from esnode.base.clock import monotonic_seconds
from esnode.cli.shared.context import EXIT_DEGRADED, fail
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.options import control_endpoint, note, query_endpoint, with_socket
from esnode.cli.shared.remote import ignore_node_setting
from esnode.cli.shared.text import echo
from esnode.power.budgets.gate_check import evaluate_gate

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

POLL_SECONDS = 0.25
PROGRESS_DELAY_SECONDS = 1.0
_SHORT_REQUEST_SECONDS = 1.0


@click.command()
@click.option(
    "--timeout", default="60s", show_default=True, metavar="TIME", help="How long to wait."
)
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.power_gate/1).")
@with_socket
@click.pass_context
def gate(ctx: click.Context, timeout: str, as_json: bool, socket_path: str | None) -> None:
    """Wait until the power cap allows workloads to start on this node.

    A reboot resets hardware power limits. No workload may start until the agent has set the cap,
    read it back and let it settle. Run this command before anything that starts workloads.

    \b
    systemd unit      ExecStartPre=+esnode power gate --timeout 60
    Slurm             Prolog=/usr/lib/esnode/slurm/prolog.sh, which runs this command
    Kubernetes        an init container: esnode --agent http://NODE:9100 power gate

    Exit codes: 0 the gate is open, 1 timed out or agent unreachable, 2 usage error.
    """
    deadline = monotonic_seconds() + seconds_of("--timeout", timeout)
    started_at = monotonic_seconds()
    if os.getpid() == 1:  # an init container would otherwise ignore its pod's deletion
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(EXIT_DEGRADED))
    ignore_node_setting(ctx)  # a Slurm prolog must check its own node
    is_remote = socket_path is None and (ctx.find_root().obj or {}).get("agent_url")
    endpoint = query_endpoint(ctx) if is_remote else control_endpoint(ctx, socket_path)
    line = last_printed = ""
    while True:
        asked_at = monotonic_seconds()
        previous_line = line
        # The first request gets enough time for an answer, even if the timeout is shorter.
        request_seconds = max(0.1 if previous_line else _SHORT_REQUEST_SECONDS, deadline - asked_at)
        is_open, line = query_gate(endpoint, request_seconds)
        if is_open:
            break
        now = monotonic_seconds()
        if (
            previous_line
            and request_seconds < _SHORT_REQUEST_SECONDS
            and now - asked_at >= request_seconds
        ):
            line = (
                previous_line  # --timeout cut the request short, which says nothing about the agent
            )
        if line != last_printed and now - started_at > PROGRESS_DELAY_SECONDS:
            note(f"waiting: {line}")
            last_printed = line
        if now >= deadline:
            _print(False, line, as_json=as_json)
            fail(f"the power gate is closed: {line}", code=EXIT_DEGRADED)
        time.sleep(min(POLL_SECONDS, max(0.0, deadline - now)))
    _print(True, line, as_json=as_json)


def query_gate(endpoint: AgentEndpoint, seconds: float) -> tuple[bool, str]:
    """Query the gate and return its state and reason. Any error counts as closed."""
    from esnode.client import TIMEOUT_SECONDS, AgentRefused, AgentUnreachable
    from esnode.client.routes import fetch
    from esnode.model.routes.power import NODE_POWER

    try:
        document = fetch(endpoint, NODE_POWER, timeout_seconds=min(TIMEOUT_SECONDS, seconds))
        return evaluate_gate(document)
    except (AgentUnreachable, AgentRefused) as error:
        return False, str(error)
    except KeyError, TypeError, AttributeError:
        return False, (
            f"cannot parse the response from {endpoint.shown}; the agent may run another version"
        )


def _print(is_open: bool, line: str, *, as_json: bool) -> None:
    if as_json:
        echo(json.dumps({"schema": "esnode.power_gate/1", "is_open": is_open, "line": line}))
    elif is_open:
        echo(line)

"""`esnode power gate`. Fails closed: exits with 0 only if the agent confirms an open gate."""

import json
import time
from typing import TYPE_CHECKING, Any

import click

from esnode.cli.cluster.status import seconds_of
from esnode.cli.shared.context import EXIT_DEGRADED, fail
from esnode.cli.shared.options import control_endpoint, note, with_socket
from esnode.cli.shared.text import echo
from esnode.runtime.clock import monotonic_seconds

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

POLL_SECONDS = 0.25
PROGRESS_DELAY_SECONDS = 1.0
FREE_STATES = ("ungoverned", "observing", "static")
"""States without a cap that would have to settle."""
UNSURE_STATES = ("starting", "unavailable")
"""States in which the hardware limits are unknown, so the gate counts as closed."""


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
    Slurm             Prolog=/etc/slurm/prolog.sh, which ends with: esnode power gate
    Kubernetes        a start-up taint, taken off once esnode power gate ends with 0

    Exit codes: 0 the gate is open, 1 timed out or agent unreachable, 2 usage error.
    """
    ends = monotonic_seconds() + seconds_of("--timeout", timeout)
    began = monotonic_seconds()
    endpoint = control_endpoint(ctx, socket_path)
    told = ""
    while True:
        is_open, line = query_gate(endpoint, max(0.1, ends - monotonic_seconds()))
        if is_open:
            break
        now = monotonic_seconds()
        if line != told and now - began > PROGRESS_DELAY_SECONDS:
            note(f"waiting: {line}")
            told = line
        if now >= ends:
            _say(False, line, as_json=as_json)
            fail(f"the power gate is closed: {line}", code=EXIT_DEGRADED)
        time.sleep(min(POLL_SECONDS, max(0.0, ends - now)))
    _say(True, line, as_json=as_json)


def query_gate(door: "AgentEndpoint", seconds: float) -> tuple[bool, str]:
    """Query the gate and return its state and reason. Any error counts as closed."""
    from esnode.cli.shared.slot_advice import PATH, SCHEMA
    from esnode.client import TIMEOUT_SECONDS, AgentRefused, AgentUnreachable, request_document

    try:
        document = request_document(
            door, PATH, schema=SCHEMA, timeout_seconds=min(TIMEOUT_SECONDS, seconds)
        )
        return evaluate_gate(document)
    except (AgentUnreachable, AgentRefused) as error:
        return False, str(error)
    except (KeyError, TypeError, AttributeError):
        return False, (
            f"cannot parse the response from {door.shown}; the agent may run another version"
        )


def evaluate_gate(document: dict[str, Any]) -> tuple[bool, str]:
    """Return whether a power document shows an open gate, and the reason."""
    from esnode.power.admin.inventory import is_outside

    state, wall = str(document["state"]), document["gate"]
    if wall["is_open"] is not True:
        return False, str(wall["reason"] or document.get("detail") or f"this node is {state}")
    if is_outside(document):
        return False, (
            f"{document['node']} is not included in the rack's power budget; add it with `esnode "
            f"power join {document['node']} --slot SLOT`"
        )
    if state in UNSURE_STATES or (state == "static" and _has_capped_slot(document)):
        return False, str(document.get("detail") or f"this node is {state}")
    if state not in FREE_STATES and document["cap"]["is_settled"] is not True:
        return False, "the cap is set and has not settled yet"
    return True, f"open: {state}"


def _has_capped_slot(document: dict[str, Any]) -> bool:
    """Whether a budget relies on this node to enforce a cap."""
    return any(
        slot["node"] == document["node"] and slot["state"] == "missing"
        for domain in document["currencies"]
        for slot in domain["slots"]
    )


def _say(is_open: bool, line: str, *, as_json: bool) -> None:
    if as_json:
        echo(json.dumps({"schema": "esnode.power_gate/1", "is_open": is_open, "line": line}))
    elif is_open:
        echo(line)

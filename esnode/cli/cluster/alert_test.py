"""`esnode cluster alerts --test`."""

import json
import sys
import textwrap
from collections.abc import Iterator
from typing import NoReturn

import click

from esnode.cli.shared.context import EXIT_DEGRADED
from esnode.cli.shared.options import control_endpoint
from esnode.cli.shared.text import echo
from esnode.client.routes import fetch
from esnode.model.documents.control import AlertTestResult
from esnode.model.routes.node import TEST_ALERT
from esnode.sdk.base.errors import parsing_response
from esnode.views.text.cluster_text import cell_text

_TIMEOUT_SECONDS = 30.0
"""A receiver has 10 s to answer, and an ntfy server that is not yet recognized is asked twice."""
_ANSWER_CHARACTERS_MAX = 300


def send_test_alert(ctx: click.Context, *, as_json: bool) -> NoReturn:
    """Have the local agent send a test alert, and print each receiver's answer."""
    endpoint = control_endpoint(ctx)
    document = fetch(endpoint, TEST_ALERT, timeout_seconds=_TIMEOUT_SECONDS)
    with parsing_response(endpoint.shown):
        receivers = document["receivers"]
        lines = [line for receiver in receivers for line in _describe(receiver)]
        accepted = [receiver["is_accepted"] for receiver in receivers]
        if not document["gets_cluster_alerts"]:
            lines.append('Only policy alerts are sent now. For all, set cluster_alerts = "on".')
    if not all(accepted):
        lines.append("This node warns of the failure for an hour, or until a test here succeeds.")
    if any(accepted):
        lines.append("Check that the message appears: a service can accept one and not show it.")
    echo(json.dumps(document, indent=2) if as_json else "\n".join(lines))
    sys.exit(0 if all(accepted) else EXIT_DEGRADED)


def _describe(receiver: AlertTestResult) -> Iterator[str]:
    if receiver["is_accepted"]:
        result = f"accepted, HTTP {receiver['http_status']}"
    else:
        result = f"FAILED, {receiver['error']}"
    yield cell_text(f"{receiver['host']} ({receiver['format']}): {result}")
    if receiver.get("is_recognized_by_answer"):
        yield "  Append #ntfy to this URL, or each agent's first alert also arrives as JSON."
    if answer := " ".join(receiver["answer"].split()):
        yield textwrap.indent(cell_text(answer[:_ANSWER_CHARACTERS_MAX]), "  ")

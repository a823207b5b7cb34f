"""Signs requests for another node and forwards them through the local agent."""

import json
import secrets
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from cluster.base.structs import replace
from esnode.cli.shared.options import config_home, note
from esnode.runtime.clock import unix_seconds

if TYPE_CHECKING:
    from cluster.identity.enrolment import OperatorKeys
    from esnode.client import AgentEndpoint

STATUS_SECONDS = 30.0
OPERATOR_DIR = "esnode.operator_dir"
"""Key of the --operator-dir value in the click context's `meta`."""
_OPERATOR_KEYS = "esnode.operator_keys"


def endpoint_for_node(
    ctx: click.Context, door: "AgentEndpoint", *, via: str, to: str
) -> "AgentEndpoint":
    """Return an endpoint for node `to`, reached through the local agent, which is node `via`."""
    return door if via == to else replace(door, wrap=partial(_wrap, ctx, door, via, to))


def _wrap(
    ctx: click.Context,
    endpoint: "AgentEndpoint",
    via: str,
    to: str,
    path: str,
    body: Mapping[str, object] | None,
) -> Mapping[str, object]:
    import msgspec

    from esnode.migration.forwarding_wire import JobRequest, seal

    if _OPERATOR_KEYS not in ctx.meta:
        ctx.meta[_OPERATOR_KEYS] = _operator_keys(ctx.meta.get(OPERATOR_DIR), endpoint)
    request = JobRequest(
        via=via,
        to=to,
        path=path,
        body=None if body is None else json.dumps(body),
        at_unix_seconds=unix_seconds(),
        nonce=secrets.token_hex(16),
    )
    return dict(msgspec.to_builtins(seal(request, ctx.meta[_OPERATOR_KEYS])))


def _operator_keys(folder: str | None, endpoint: "AgentEndpoint") -> "OperatorKeys | None":
    """Load the named operator key, or the caller's key for this cluster if there is one."""
    from cluster.base.files import CredentialsError, authority_folder
    from cluster.identity.credentials import load_operator
    from esnode.client import request_document

    if folder is not None:
        return load_operator(Path(folder)).operator_keys
    status = request_document(
        endpoint, "/v1/cluster", schema="esnode.cluster_status/", timeout_seconds=STATUS_SECONDS
    )
    path = authority_folder(config_home(), status["cluster"]["name"])
    try:
        return load_operator(path).operator_keys if path.exists() else None
    except (CredentialsError, OSError) as error:
        note(f"note: continuing without the operator key: {error}")
        return None

"""`esnode cluster join`, `leave` and `renew`, which act locally and need no operator key."""

import json
import sys
from typing import TYPE_CHECKING

import click

from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.files import read_file
from esnode.cli.cluster.enrolment import (
    REQUEST_TIMEOUT_SECONDS,
    default_node_name,
    request_join,
    request_rejoin,
    warn_of_settings,
)
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.fips import require_cluster_hash
from esnode.cli.shared.options import (
    as_owner_of,
    confirm,
    control_endpoint,
    exits_on_error,
    identity_folder,
    locked_identity_folder,
    locked_state_folder,
    note,
    state_folder,
    with_yes,
)
from esnode.cli.shared.remote import is_remote
from esnode.cli.shared.slot_advice import fetch_slot_hint
from esnode.cli.shared.text import echo
from esnode.model.documents.membership import JoinResult, RenewalResult
from esnode.sdk.cluster.enrolment import (
    approval_hint,
    previous_name,
    renew_stopped_node,
    save_stopped_node,
    save_stopped_return,
)

if TYPE_CHECKING:
    from cluster.identity.tokens import InviteToken


@click.command()
@click.argument("token", required=False)
@click.option("--name", "node", metavar="NODE", help="Node name; default: the host name.")
@click.option("--token-file", metavar="FILE", help="Read the token from a file.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.cluster_join/1).")
@click.pass_context
@exits_on_error
def join(
    ctx: click.Context,
    token: str | None,
    node: str | None,
    token_file: str | None,
    as_json: bool,
) -> None:
    """Join a cluster, or rejoin after leaving.

    TOKEN is the output of `esnode cluster invite`. Prefer standard input or --token-file: other
    users can see command arguments. The agent need not be running. Without a token, a node that
    left rejoins with its existing key.

    Exit code 1: the node is not admitted yet. The agent keeps retrying.

    \b
    esnode cluster join < token
    esnode cluster join --token-file /run/secrets/invite --name gpu-02
    esnode cluster join esnode-invite-1.AbC...
    esnode cluster join
    """
    require_cluster_hash(ctx)
    text = _read_token(token, token_file)
    joined, is_running = _rejoin(ctx, node) if text is None else _join_with_token(ctx, text, node)
    is_admitted = joined.get("admitted") is not False
    if is_running and is_admitted:
        joined = _with_detail(joined, fetch_slot_hint(control_endpoint(ctx), joined["node"]))
    if as_json:
        echo(json.dumps(joined, indent=2))
    else:
        cluster = joined["cluster"]
        identity = joined["node"]
        machine = "the remote machine" if is_remote(ctx) else "this machine"
        echo(
            f"{machine} is node {identity['name']} ({identity['id'][:8]}) in rack "
            f"{identity['rack']} of cluster {cluster['name']} ({cluster['id'][:8]})"
        )
        if joined["detail"]:
            echo(joined["detail"])
    if is_running and not is_admitted:
        if joined.get("is_retrying", True) and not joined.get("awaits_approval"):
            note(
                "check that a seed in the token is running and reachable over TCP and UDP; "
                "`esnode cluster status` names the cause, and shows when this node has joined"
            )
        ctx.exit(EXIT_DEGRADED)


def _join_with_token(ctx: click.Context, text: str, node: str | None) -> tuple[JoinResult, bool]:
    """Join with a token. Return the response and whether an agent is running."""
    from cluster.identity.tokens import parse_token
    from esnode.client import AgentStopped

    invite = parse_token(text)
    if is_remote(ctx):
        endpoint = control_endpoint(ctx)
        joined = request_join(endpoint, invite, default_node_name(node, endpoint))
        return _with_approval_hint(joined, invite), True
    folder = identity_folder(ctx)
    with as_owner_of(state_folder(ctx)):
        name = default_node_name(node or previous_name(folder))
    try:
        joined = request_join(control_endpoint(ctx), invite, name)
        is_running = True
    except AgentStopped:
        with locked_state_folder(ctx):
            joined = save_stopped_node(folder, invite, name)
            is_running = False
    warn_of_settings(ctx, joined["node"]["rack"], invite.seeds, is_running=is_running)
    return _with_approval_hint(joined, invite), is_running


def _with_approval_hint[Result: (JoinResult, RenewalResult)](
    joined: Result, token: InviteToken
) -> Result:
    hint = approval_hint(token, joined)
    return _with_detail(joined | {"awaits_approval": True}, hint) if hint else joined


def _with_detail[Result: (JoinResult, RenewalResult)](joined: Result, line: str | None) -> Result:
    """Append a line to the response's `detail`."""
    if not line:
        return joined
    return joined | {"detail": f"{joined['detail']}\n{line}" if joined["detail"] else line}


def _rejoin(ctx: click.Context, node: str | None) -> tuple[JoinResult, bool]:
    from esnode.client import AgentStopped

    if node is not None:
        fail(
            "join needs a TOKEN from `esnode cluster invite`; to rejoin under the previous name, "
            "omit --name",
            code=EXIT_USAGE,
        )
    try:
        return request_rejoin(control_endpoint(ctx)), True
    except AgentStopped:
        if is_remote(ctx):
            raise
        with locked_identity_folder(ctx) as folder:
            return save_stopped_return(folder), False


def _read_token(token: str | None, token_file: str | None) -> str | None:
    """Read the token from the argument, a file or standard input; None if there is none."""
    from cluster.identity.tokens import TOKEN_CHARACTERS_MAX

    if token is not None and token_file is not None:
        fail("pass either TOKEN or --token-file, not both", code=EXIT_USAGE)
    if token not in (None, "-"):
        return token

    # Without any argument, a token may still be piped in, but its absence is no error.
    is_optional = token is None and token_file is None
    if is_optional and sys.stdin.isatty():
        return None
    try:
        text = read_file("-" if token_file is None else token_file, 2 * TOKEN_CHARACTERS_MAX)
    except BadDocument as error:
        fail(f"{token_file or 'standard input'}: {error}", code=EXIT_USAGE)
    if not text.strip() and not is_optional:
        fail(
            f"{token_file}: is empty" if token_file else "standard input holds no token",
            code=EXIT_USAGE,
        )
    return text.strip() or None


@click.command()
@with_yes
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.cluster_leave/1).")
@click.pass_context
@exits_on_error
def leave(ctx: click.Context, is_sure: bool, as_json: bool) -> None:
    """Leave the cluster gracefully.

    Peers are notified, so they do not mark the node as failed. The node keeps its key and can
    rejoin with `esnode cluster join`, without a token, even after a restart.

    \b
    esnode cluster leave
    esnode cluster leave --yes
    """
    from esnode.client import AgentStopped
    from esnode.client.routes import fetch
    from esnode.model.routes.cluster import LEAVE

    endpoint = control_endpoint(ctx)
    confirm("Take this machine out of its cluster?", is_sure=is_sure)
    try:
        response = fetch(endpoint, LEAVE, timeout_seconds=REQUEST_TIMEOUT_SECONDS)
    except AgentStopped as error:
        raise AgentStopped(
            f"{error}: only a running agent can leave; remove a dead node with `esnode cluster "
            "recover NODE`"
        ) from None
    if as_json:
        echo(json.dumps(response, indent=2))
        return
    informed = response["informed"]
    noun = "member" if informed == 1 else "members"
    echo(
        f"this machine has left; {informed} {noun} confirmed it. `esnode "
        "cluster join` brings it back"
    )


@click.command()
@click.argument("token", required=False)
@click.option("--token-file", metavar="FILE", help="Read the token from a file.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.cluster_renew/1).")
@click.pass_context
@exits_on_error
def renew(ctx: click.Context, token: str | None, token_file: str | None, as_json: bool) -> None:
    """Renew this node's certificate, keeping its key.

    If the cluster has an issuer (`esnode cluster issuer`), the agent renews automatically 60 days
    before expiry; without TOKEN, it renews now. Otherwise pass a new invite for the node's rack, as
    for `esnode cluster join`; the agent then need not be running. If no member accepts the new
    certificate, the old one is kept. Exit code 1: operator approval is pending.

    \b
    esnode cluster renew
    esnode cluster invite --rack r01 --uses 1 | ssh gpu-02 sudo esnode cluster renew
    """
    from cluster.identity.tokens import format_token, parse_token
    from esnode.client import AgentStopped
    from esnode.client.routes import fetch
    from esnode.model.routes.cluster import RENEW_CERTIFICATE

    text = _read_token(token, token_file)
    invite = None if text is None else parse_token(text)
    try:
        renewed = fetch(
            control_endpoint(ctx),
            RENEW_CERTIFICATE,
            body={} if invite is None else {"token": format_token(invite)},
            timeout_seconds=REQUEST_TIMEOUT_SECONDS,
        )
        is_refused = renewed.get("admitted") is False
    except AgentStopped as error:
        if is_remote(ctx):
            raise
        if invite is None:
            raise AgentStopped(
                f"{error}: only a running agent can contact an issuer; "
                "alternatively, pass the TOKEN of an invite"
            ) from None
        is_refused = False  # unknown until the agent starts
        with locked_identity_folder(ctx) as folder:
            renewed = renew_stopped_node(folder, invite)
    if invite is not None:
        renewed = _with_approval_hint(renewed, invite)
    if as_json:
        echo(json.dumps(renewed, indent=2))
    else:
        echo(f"renewed until {renewed['ends_at']}")
        if detail := renewed.get("detail"):
            echo(detail)
    if is_refused:
        ctx.exit(EXIT_DEGRADED)

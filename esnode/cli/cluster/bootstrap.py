"""`esnode cluster init` and `invite`, which use the authority key, the root key of a cluster.

An invite is a signed token with which a machine joins a rack. It lists *seeds*: addresses of
members to contact. The first node has no member to contact, and joins with a *founding* invite.

`init` validates its input first, and deletes the new keys if the first node certainly did not join.
"""

import contextlib
import json
import os
import shlex
import shutil
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from cluster.base.members import RESPONDING_STATES
from esnode.base.text import counted
from esnode.cli.cluster.enrolment import default_node_name, request_join, warn_of_settings
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, agent_options, fail
from esnode.cli.shared.fips import require_cluster_hash
from esnode.cli.shared.linux_only import require_linux
from esnode.cli.shared.options import (
    as_owner_of,
    config_home,
    control_endpoint,
    exits_on_error,
    identity_folder,
    load_operator_folder,
    locked_identity_folder,
    note,
    query_endpoint,
    state_folder,
    with_operator_folder,
)
from esnode.cli.shared.params import folded
from esnode.cli.shared.remote import is_remote
from esnode.cli.shared.text import echo
from esnode.model.documents.membership import JoinResult
from esnode.sdk.base.errors import EsnodeError, parsing_response
from esnode.sdk.base.keys import require_authority
from esnode.sdk.cluster.enrolment import check_no_node, save_stopped_node

if TYPE_CHECKING:
    from collections.abc import Mapping

    from cluster.base.ids import NodeName, RackId
    from cluster.identity.credentials import OperatorCredentials
    from cluster.identity.enrolment import AuthorityKeys
    from cluster.identity.tokens import InviteToken
    from esnode.client import AgentRefused

FOUNDING_TTL_SECONDS = 900
TOKEN_SEEDS_MAX = 5
"""A joining node tries every seed; one response is enough."""
_TTL_SECONDS_MAX = 3650 * 86_400
_LOOPBACK = ("127.", "[::1]:", "localhost:", "0.0.0.0:", "[::]:")


@click.command()
@click.argument("name", callback=folded)
@click.option("--rack", default="r01", show_default=True, help="Rack of this machine.")
@click.option("--name", "node", metavar="NODE", help="Node name; default: the host name.")
@click.option("--keys-only", is_flag=True, help="Create the keys, but no first node.")
@click.option("--found-again", is_flag=True, help="Create a new first node from existing keys.")
@click.option("--operator-dir", metavar="DIR", help="Where to put the operator's keys.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.cluster_init/1).")
@click.pass_context
@exits_on_error
def init(
    ctx: click.Context,
    name: str,
    rack: str,
    node: str | None,
    keys_only: bool,
    found_again: bool,
    operator_dir: str | None,
    as_json: bool,
) -> None:
    """Create a cluster with this machine as its first node.

    Two keys are written to ~/.config/esnode/NAME: the authority key, which issues invites and
    operator certificates, and the first operator key, which signs commands. Back them up; either
    can be kept offline. The node key is written to the state directory. The agent need not be
    running.

    \b
    esnode cluster init lab
    esnode cluster init lab --rack r07 --name gpu-01
    esnode cluster init lab --keys-only --operator-dir /media/stick/lab
    """
    from cluster.base.files import authority_folder
    from cluster.base.ids import parse_cluster_name, parse_rack
    from esnode.sdk.cluster.authority import create_cluster_keys

    if not keys_only:
        require_cluster_hash(ctx)
    cluster = parse_cluster_name(name)
    rack_id = parse_rack(rack)
    if keys_only and found_again:
        fail("--keys-only and --found-again are mutually exclusive: choose one", code=EXIT_USAGE)
    remote = control_endpoint(ctx) if not keys_only and is_remote(ctx) else None
    node_name = None if keys_only else default_node_name(node, remote)
    folder = Path(operator_dir) if operator_dir else authority_folder(config_home(), cluster)
    if node_name is not None and remote is None:
        require_linux(ctx, "pass --keys-only, or select a node with --socket ssh://NODE")
        identity = identity_folder(ctx)
        with as_owner_of(state_folder(ctx)):
            check_no_node(identity)
    if found_again:
        keys = _authority_of(*load_operator_folder(str(folder), cluster))
    else:
        keys = create_cluster_keys(folder, cluster)
    joined: Mapping[str, Any] = {}
    if node_name is not None:
        joined = _enrol_first_node(
            ctx, keys, rack_id, node_name, new_folder=None if found_again else folder
        )
    document = {
        "schema": "esnode.cluster_init/1",
        "cluster": {"id": str(keys.authority.cluster_id), "name": cluster},
        "operator_folder": str(folder),
        "node": joined.get("node"),
        "detail": joined.get("detail"),
    }
    keys_option = f" --operator-dir {shlex.quote(operator_dir)}" if operator_dir else ""
    summary = _init_summary(
        document,
        rack_id,
        keys_option=keys_option,
        agent_option=agent_options(ctx),
        machine="this machine" if remote is None else "the remote machine",
    )
    echo(json.dumps(document, indent=2) if as_json else summary)


def _enrol_first_node(
    ctx: click.Context,
    keys: AuthorityKeys,
    rack: RackId,
    node: NodeName,
    *,
    new_folder: Path | None,
) -> JoinResult:
    """Enrol the first node. Delete the new key directory `new_folder` if that certainly failed."""
    from cluster.base.errors import PeerFault
    from cluster.base.files import CredentialsError
    from esnode.base.state_dir import StateUnusable
    from esnode.client import AgentForbids, AgentRefused, AgentStopped, AgentUnreachable
    from esnode.sdk.cluster.authority import create_invite

    token = create_invite(keys, rack, ttl_seconds=FOUNDING_TTL_SECONDS, uses=1, may_found=True)
    try:
        try:
            joined = request_join(control_endpoint(ctx), token, node)
            is_running = True
        except AgentStopped:
            with locked_identity_folder(ctx) as folder:
                joined = save_stopped_node(folder, token, node)
            is_running = False
    except AgentForbids, PeerFault, CredentialsError, StateUnusable, EsnodeError, SystemExit:
        _delete_keys(new_folder)
        raise
    except (AgentRefused, AgentUnreachable) as error:
        if isinstance(error, AgentRefused) and _is_certain(error):
            _delete_keys(new_folder)
            raise
        # The node may have joined, so keep the keys.
        fail(
            f"{error}; the keys were created; check `esnode cluster status` to see whether the "
            "node joined",
            code=EXIT_DEGRADED,
        )
    warn_of_settings(ctx, rack, is_running=is_running)
    return joined


def _is_certain(error: AgentRefused) -> bool:
    """Whether the error proves that the agent did not join."""
    return 400 <= error.status < 500 or error.code == "identity-unusable"


def _delete_keys(new_folder: Path | None) -> None:
    """Delete a key directory that was never used."""
    if new_folder is not None:
        shutil.rmtree(new_folder, ignore_errors=True)


def _backup_command(folder: Path, cluster: str) -> str:
    """Return a command that copies the keys to where another machine's commands find them."""
    target = f".config/esnode/{cluster}"
    tar = "sudo tar" if "SUDO_USER" in os.environ else "tar"
    if folder.match(f"*/{target}"):
        return f"{tar} -C {shlex.quote(str(folder.parents[2]))} -cf - {target} | ssh HOST tar -xf -"
    unpack = f"mkdir -p {target} && tar -C {target} -xf -"
    return f'{tar} -C {shlex.quote(str(folder))} -cf - . | ssh HOST "{unpack}"'


def _init_summary(
    document: dict[str, Any], rack: str, *, keys_option: str, agent_option: str, machine: str
) -> str:
    """Format the result of `init` and the next commands to run."""
    cluster = document["cluster"]
    node = document["node"]
    lines = [
        f"cluster {cluster['name']} ({cluster['id'][:8]}) created",
        f"  authority and operator keys: {document['operator_folder']}",
        "  if they are lost, nobody can change a budget, recover a node or add one;",
        "  back up that directory on a second machine:",
        f"    {_backup_command(Path(document['operator_folder']), cluster['name'])}",
    ]
    if node is None:
        lines += [
            "next, create a token and join the first node:",
            f"  esnode cluster invite --cluster {cluster['name']} --rack {rack} --founding"
            + keys_option,
            "  esnode cluster join < token",
        ]
        return "\n".join(lines)
    keys_option = keys_option or f" --cluster {cluster['name']}"
    lines += [
        f"  {machine} is its node {node['name']} ({node['id'][:8]}) in rack {node['rack']}",
        *([f"  {document['detail']}"] if document["detail"] else []),
        "next, invite more nodes and check the cluster:",
        f"  esnode cluster invite --rack {rack} --ttl 24h{keys_option}{agent_option}",
        f"  esnode cluster status{agent_option}",
    ]
    return "\n".join(lines)


@click.command()
@click.option("--rack", required=True, help="Rack that the new nodes join.")
@click.option("--ttl", default="24h", show_default=True, help="Token lifetime: 30m, 24h, 7d.")
@click.option(
    "--uses",
    type=click.IntRange(1, 1_000_000),
    metavar="N",
    help="Maximum number of nodes; default: unlimited.",
)
@click.option("--name-prefix", default="", metavar="P", help="Require node names to start with P.")
@click.option("--approve", is_flag=True, help="Require `esnode cluster approve` for each node.")
@click.option("--founding", is_flag=True, help="Single-use token for the cluster's first node.")
@click.option(
    "--seed",
    "seeds",
    multiple=True,
    metavar="HOST[:PORT]",
    help="Address of a member. Repeatable.",
)
@with_operator_folder
@click.pass_context
@exits_on_error
def invite(
    ctx: click.Context,
    rack: str,
    ttl: str,
    uses: int | None,
    name_prefix: str,
    approve: bool,
    founding: bool,
    seeds: tuple[str, ...],
    operator_dir: str | None,
    cluster_name: str | None,
) -> None:
    """Print a join token for a rack.

    Only the token is written to standard output. Keep it secret: until it expires or is used up,
    its holder can add nodes to the rack (any number, without --uses). Without --seed, it contains
    member addresses known to the local agent.

    \b
    esnode cluster invite --rack r01 --ttl 24h > token
    esnode cluster invite --rack r01 --uses 16 --name-prefix gpu- --ttl 2h
    esnode cluster invite --rack r02 --approve --seed 10.0.0.11:7947
    esnode cluster invite --rack r01 | ssh gpu-02 sudo esnode cluster join
    """
    from cluster.base.ids import parse_name_prefix, parse_rack
    from cluster.identity.tokens import format_token, parse_seed
    from esnode.base.inputs.errors import BadValue
    from esnode.cli.setup_checks import invite_problems, warn
    from esnode.config.cluster_port import with_cluster_port
    from esnode.config.values import parse_duration_seconds
    from esnode.sdk.cluster.authority import create_invite

    try:
        ttl_seconds = int(parse_duration_seconds(ttl))
    except BadValue as error:
        fail(f"--ttl: {ttl!r} {error}", code=EXIT_USAGE)
    if ttl_seconds < 1:
        fail(f"--ttl: {ttl!r} must be at least 1s", code=EXIT_USAGE)
    if ttl_seconds > _TTL_SECONDS_MAX:
        fail(f"--ttl: {ttl!r} is more than ten years (3650d)", code=EXIT_USAGE)
    if founding and (uses not in (None, 1) or approve):
        fail(
            "--founding creates a single-use token for the first node; omit --uses and --approve",
            code=EXIT_USAGE,
        )
    rack_id = parse_rack(rack)
    prefix = parse_name_prefix(name_prefix)
    path, credentials = load_operator_folder(operator_dir, cluster_name)
    keys = _authority_of(path, credentials)
    given = tuple(parse_seed(with_cluster_port(seed)) for seed in seeds)
    seed_addresses, racks = (given, set()) if given or founding else _members(ctx, credentials)
    warn(invite_problems(rack_id, racks, given))
    token = create_invite(
        keys,
        rack_id,
        ttl_seconds=ttl_seconds,
        uses=1 if founding else uses,
        name_prefix=prefix,
        needs_approval=approve,
        may_found=founding,
        seeds=seed_addresses,
    )
    note(_invite_summary(keys, token, rack_id, ttl, uses=1 if founding else uses, prefix=prefix))
    if any(seed.startswith(_LOOPBACK) for seed in seed_addresses):
        note(
            "note: the token contains a loopback address; for other machines, pass --seed HOST:PORT"
        )
    echo(format_token(token))


def _authority_of(path: Path, credentials: OperatorCredentials) -> AuthorityKeys:
    return require_authority(path, credentials, "restore it, or pass --operator-dir")


def _members(
    ctx: click.Context, credentials: OperatorCredentials
) -> tuple[tuple[str, ...], set[str]]:
    """Return the addresses of live members, the local agent's first, and the names of all racks."""
    from cluster.base.errors import Malformed
    from cluster.identity.tokens import parse_seed
    from esnode.client import AgentRefused, AgentUnreachable
    from esnode.client.routes import fetch
    from esnode.model.routes.cluster import CLUSTER_STATUS

    hint = "pass the agent's --state-dir, or a member's address with --seed HOST:PORT"
    endpoint = query_endpoint(ctx)
    try:
        document = fetch(endpoint, CLUSTER_STATUS)
    except (AgentRefused, AgentUnreachable) as error:
        fail(f"no members are known: {error}; {hint}", code=EXIT_USAGE)
    with parsing_response(endpoint.shown):
        cluster = document["cluster"]
        if cluster["id"] != str(credentials.authority.cluster_id):
            fail(
                f"the agent is in cluster {cluster['name']} ({cluster['id'][:8]}), but the keys "
                f"belong to {credentials.authority.name} "
                f"({credentials.authority.cluster_id.short}); {hint}",
                code=EXIT_USAGE,
            )
        nodes = sorted(document["nodes"], key=lambda node: (not node["is_asked"], node["name"]))
        live = [node for node in nodes if node["state"] in RESPONDING_STATES]
        racks = {rack["id"] for rack in document.get("racks", ())}
    addresses: list[str] = []
    for node in live:
        with contextlib.suppress(Malformed):
            addresses.append(parse_seed(str(node.get("address"))))
    if not addresses:
        fail(f"the agent knows no member's address; {hint}", code=EXIT_USAGE)
    return tuple(addresses[:TOKEN_SEEDS_MAX]), racks


def _invite_summary(
    keys: AuthorityKeys,
    token: InviteToken,
    rack: str,
    ttl: str,
    *,
    uses: int | None,
    prefix: str,
) -> str:
    from esnode.sdk.cluster.authority import invite_serial

    serial = invite_serial(token)
    count = "any number of machines"
    if uses is not None:
        count = counted(uses, "machine")
    named = f" named {prefix}..." if prefix else ""
    seeds = f", seeds {', '.join(token.seeds)}" if token.seeds else ""
    return (
        f"invite {serial:x} to rack {rack} of {keys.authority.name}: {count}{named} "
        f"within {ttl}{seeds}"
    )

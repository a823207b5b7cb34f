"""`esnode cluster approve`, `remove`, `forget` and `revoke`.

Operator records are irreversible, so confirmation prompts include the node's id.
"""

import json
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from cluster._compat import FieldAlias
from cluster.base.structs import dataclass
from esnode.cli.shared.context import EXIT_NOT_ALLOWED, EXIT_USAGE, fail
from esnode.cli.shared.node_jobs import note_abandoned_jobs
from esnode.cli.shared.node_lookup import (
    find_node,
    invite_serial_of,
    named_nodes,
    node_id_of,
    parse_serial,
    serial_of,
)
from esnode.cli.shared.options import (
    confirm,
    control_endpoint,
    exits_on_error,
    load_operator_folder,
    note,
    now_unix_seconds,
    parsing_response,
    with_operator_folder,
    with_socket,
    with_yes,
)
from esnode.cli.shared.params import folded
from esnode.cli.shared.text import echo
from esnode.display.cluster_text import find

if TYPE_CHECKING:
    from cluster.identity.credentials import OperatorCredentials
    from cluster.identity.operator_records import OperatorStatement
    from esnode.client import AgentEndpoint

Command = TypeVar("Command", bound=Callable[..., Any])

_SERIALS = ("serial", "invite")
"""Keys of the status document that hold certificate serials."""


def with_signing_options(command: Command) -> Command:
    """Add the options of a command that signs an operator record."""
    json_option = click.option(
        "--json", "as_json", is_flag=True, help="As JSON (esnode.operator_record/1)."
    )
    return json_option(with_socket(with_operator_folder(command)))


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorSession:
    """An operator's keys, and the agent that relays signed records to the cluster."""

    door: "AgentEndpoint"
    path: Path
    folder: "OperatorCredentials"
    endpoint = FieldAlias["AgentEndpoint"]("door")

    def status(self) -> dict[str, Any]:
        """Fetch the cluster status and check that the keys belong to that cluster."""
        from esnode.cli.shared.operator_log import check_cluster
        from esnode.client import request_document

        document = request_document(self.endpoint, "/v1/cluster", schema="esnode.cluster_status/")
        with parsing_response(self.endpoint.shown):
            check_cluster(document, self.folder.authority, self.path)
            # Validate the fields that callers rely on.
            _ = [
                (node["id"], node["name"], node["rack"], node["state"])
                for node in document["nodes"]
            ]
        return document

    def require_operator(self, rack: str | None = None) -> None:
        """Exit unless the key may change this rack's power or, without one, the whole cluster."""
        if (keys := self.folder.operator_keys) is None:
            return
        name, permissions = keys.operator.name, keys.operator.permissions
        is_scoped = (
            rack is not None
            and permissions.role == "operator"
            and permissions.covers([rack.lower()])
        )
        if not (is_scoped or permissions.operates_cluster):
            line = f"operator {name} cannot sign this command: the key has {permissions.describe()}"
            fail(line, code=EXIT_NOT_ALLOWED)

    def needs_authority(self, status: dict[str, Any], serial: int) -> bool:
        """Whether to revoke with the authority key, because this may be an operator certificate.

        An operator who has never signed a record is not in the log. Only a certificate presented by
        a node is certain not to be an operator's.
        """
        from esnode.cli.shared.operator_log import fetch_log, verify_log

        shown = (find(node, "certificate", key) for node in status["nodes"] for key in _SERIALS)
        if f"{serial:x}" in shown:
            return False
        if self.folder.authority_keys is not None:
            return True
        operator_log = verify_log(fetch_log(self.endpoint), self.folder.authority)
        if any(identity.serial == serial for identity in operator_log.log.operators.values()):
            return True
        note(f"note: no node has presented certificate {serial:x}; if it is an operator's, this "
"has no effect: only the authority key can revoke operators")  # fmt: skip
        return False

    def submit(self, statement: "OperatorStatement", *, by_authority: bool = False) -> list[str]:
        """Sign a statement as the next log record and submit it."""
        from cluster.identity.operator_records import CertificateRevoked
        from esnode.cli.shared.operator_log import (
            fetch_log,
            next_records,
            post_records,
            renewed_cancellations,
            verify_log,
        )

        operator_log = verify_log(fetch_log(self.endpoint), self.folder.authority)
        for fork in operator_log.log.forks:
            note(f"note: {fork.line}")
        if operator_log.waiting:
            note(
                f"note: {operator_log.waiting} records are waiting for an earlier record that "
                "this agent lacks"
            )
        records = next_records(
            operator_log,
            self.folder,
            statement,
            by_authority=by_authority,
            now_unix_seconds=now_unix_seconds(),
        )
        authority = self.folder.authority_keys
        if by_authority and authority and isinstance(statement, CertificateRevoked):
            now = now_unix_seconds()
            renewed = renewed_cancellations(operator_log, authority, statement.serial, now)
            records = (*renewed, *records)
        return post_records(self.endpoint, records)


def operator_session(
    ctx: click.Context,
    operator_dir: str | None,
    cluster_name: str | None,
    socket_path: str | None,
) -> OperatorSession:
    """Load the operator's keys and locate the control socket."""
    path, folder = load_operator_folder(operator_dir, cluster_name)
    return OperatorSession(door=control_endpoint(ctx, socket_path), path=path, folder=folder)


def print_accepted(lines: list[str], *, as_json: bool) -> None:
    """Print the agent's summaries of the accepted records."""
    for line in lines[:-1]:
        note(line)
    if as_json:
        document = {"schema": "esnode.operator_record/1", "accepted": True, "line": lines[-1]}
        echo(json.dumps(document, indent=2))
    else:
        echo(lines[-1])


@click.command()
@click.argument("node")
@click.option(
    "--invite", "invite", metavar="SERIAL", help="Serial of the invite that the node used."
)
@with_signing_options
@click.pass_context
@exits_on_error
def approve(
    ctx: click.Context,
    node: str,
    invite: str | None,
    as_json: bool,
    operator_dir: str | None,
    cluster_name: str | None,
    socket_path: str | None,
) -> None:
    """Approve a pending node join request.

    NODE is a name, an id, or at least six leading digits of an id. If no member has seen the node
    yet, pass the full id and the invite serial that `esnode cluster join` printed.

    \b
    esnode cluster approve gpu-17
    esnode cluster approve 92f6b536450003e0529e37d86d9e69a6 --invite 1ac2817b7b6112c8
    """
    from cluster.identity.operator_records import NodeApproved

    session = operator_session(ctx, operator_dir, cluster_name, socket_path)
    row = find_node(
        session.status(),
        node,
        allows_unknown=invite is not None,
        hint="for a pending node, pass ID --invite SERIAL as shown by `esnode cluster status`",
    )
    serial = parse_serial(invite) if invite is not None else invite_serial_of(row)
    statement = NodeApproved(node_id=node_id_of(row), invite_serial=serial)
    print_accepted(session.submit(statement), as_json=as_json)


@click.command()
@click.argument("node")
@with_signing_options
@with_yes
@click.pass_context
@exits_on_error
def remove(
    ctx: click.Context,
    node: str,
    is_sure: bool,
    as_json: bool,
    operator_dir: str | None,
    cluster_name: str | None,
    socket_path: str | None,
) -> None:
    """Remove a failed or departed node from the cluster.

    Its key stays valid, so the node can rejoin with a new invite. For a compromised key, use
    `revoke`. To also free a dead node's watts and resume its jobs, use `recover`.

    \b
    esnode cluster remove gpu-09
    esnode cluster remove 92f6b536 --yes
    """
    from cluster.identity.operator_records import NodeRemoved

    session = operator_session(ctx, operator_dir, cluster_name, socket_path)
    row = find_node(session.status(), node)
    statement = NodeRemoved(node_id=node_id_of(row), serial=serial_of(row))
    works = " (prefer `esnode cluster leave` on that node)" if _is_alive(row) else ""
    question = f"{_node_label(row)} is {row['state']}{works}. Remove it from the cluster?"
    _note_reserved_power(session, row)
    note_abandoned_jobs(session.endpoint, row["id"], row["name"])
    confirm(question, is_sure=is_sure)
    print_accepted(session.submit(statement), as_json=as_json)


def _note_reserved_power(session: OperatorSession, node: dict[str, Any]) -> None:
    """Warn that leaving the cluster does not release a node's part of a power budget."""
    from cluster.rack.ledger.domain_config import domain_configs_of
    from esnode.cli.shared.operator_log import fetch_log, verify_log

    operator_log = verify_log(fetch_log(session.endpoint), session.folder.authority)
    for domain_id, config in domain_configs_of(operator_log.log).items():
        if node_id_of(node) in config.holders:
            option = "" if domain_id == f"rack:{node['rack']}" else f" --currency {domain_id}"
            note(
                f"note: the watts of {node['name']} stay reserved in the power budget of "
                f"{domain_id}. To release them, power the node off and run "
                f"`esnode power retire {node['name']} --powered-off{option}`"
            )


@click.command()
@click.argument("name", callback=folded)
@click.option("--id", "old_id", metavar="ID", help="Id of the old node, if several share the name.")
@with_signing_options
@with_yes
@click.pass_context
@exits_on_error
def forget(
    ctx: click.Context,
    name: str,
    old_id: str | None,
    is_sure: bool,
    as_json: bool,
    operator_dir: str | None,
    cluster_name: str | None,
    socket_path: str | None,
) -> None:
    """Free the name of a machine that was reimaged.

    A reimaged machine generates a new key, so two nodes share its name. This command removes the
    name from the old node: by default, the one that does not respond.

    \b
    esnode cluster forget gpu-05
    esnode cluster forget gpu-05 --id 92f6b536 --yes
    """
    from cluster.base.ids import parse_node_name
    from cluster.identity.operator_records import NameForgotten

    requested = parse_node_name(name)
    session = operator_session(ctx, operator_dir, cluster_name, socket_path)
    row = _find_old_node(session.status(), requested, old_id)
    statement = NameForgotten(name=requested, node_id=node_id_of(row))
    confirm(f"Take the name {requested} from {_node_label(row)}, {row['state']}?", is_sure=is_sure)
    print_accepted(session.submit(statement), as_json=as_json)


def _find_old_node(status: dict[str, Any], name: str, old_id: str | None) -> dict[str, Any]:
    candidates = named_nodes(status, name)
    if not candidates:
        fail(f"no node is called {name}; `esnode cluster members` lists them", code=EXIT_USAGE)
    if old_id is not None:
        return find_node({"nodes": candidates}, old_id)
    silent = [candidate for candidate in candidates if not _is_alive(candidate)]
    if len(candidates) == 1 and not silent:
        only = str(candidates[0]["id"])
        fail(
            f"{name} is alive, and no other node has that name; confirm with --id {only}",
            code=EXIT_USAGE,
        )
    if len(silent) != 1:
        listed = "; ".join(f"{candidate['id']} {candidate['state']}" for candidate in candidates)
        fail(f"several nodes are named {name}; choose one with --id: {listed}", code=EXIT_USAGE)
    return silent[0]


@click.command()
@click.argument("node", required=False)
@click.option("--certificate", metavar="SERIAL", help="Node, invite or operator certificate.")
@click.option("--note", "reason", default="", metavar="TEXT", help="Recorded in the operator log.")
@with_signing_options
@with_yes
@click.pass_context
@exits_on_error
def revoke(
    ctx: click.Context,
    node: str | None,
    certificate: str | None,
    reason: str,
    is_sure: bool,
    as_json: bool,
    operator_dir: str | None,
    cluster_name: str | None,
    socket_path: str | None,
) -> None:
    """Revoke a node's key or a single certificate.

    A revoked node is rejected permanently, within a second, and needs a new key to rejoin. A
    revoked invite admits no further nodes; existing members stay. Revoking an operator certificate
    requires the authority key.

    \b
    esnode cluster revoke gpu-09 --note stolen
    esnode cluster revoke --certificate 1ac2817b7b6112c8 --note "token in a chat"
    """
    from cluster.identity.operator_records import CertificateRevoked, NodeRevoked

    if (node is None) == (certificate is None):
        fail("pass either NODE or --certificate SERIAL", code=EXIT_USAGE)
    _check_note(reason)
    session = operator_session(ctx, operator_dir, cluster_name, socket_path)
    statement: OperatorStatement
    status = session.status()
    by_authority = False
    if node is not None:
        row = find_node(status, node)
        statement = NodeRevoked(node_id=node_id_of(row), note=reason)
        _note_reserved_power(session, row)
        note_abandoned_jobs(session.endpoint, row["id"], row["name"])
        question = f"Permanently revoke the key of {_node_label(row)}?"
    else:
        serial = parse_serial(certificate or "")
        statement = CertificateRevoked(serial=serial, note=reason)
        by_authority = session.needs_authority(status, serial)
        question = f"Revoke certificate {serial:x}?"
    confirm(question, is_sure=is_sure)
    print_accepted(session.submit(statement, by_authority=by_authority), as_json=as_json)


def _check_note(reason: str) -> None:
    from cluster.identity.operator_records import NOTE_CHARACTERS_MAX

    if len(reason) > NOTE_CHARACTERS_MAX or not reason.isprintable():
        fail(
            f"--note must be one line of at most {NOTE_CHARACTERS_MAX} characters", code=EXIT_USAGE
        )


def _is_alive(node: dict[str, Any]) -> bool:
    return node["state"] in ("alive", "degraded")


def _node_label(node: dict[str, Any]) -> str:
    return f"{node['name']} ({str(node['id'])[:8]}, rack {node['rack']})"

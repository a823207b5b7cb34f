"""`esnode cluster operator` and `log`.

Commands that have the operator's keys verify the log locally against the authority certificate.
"""

import contextlib
import json
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from esnode.cli.cluster.admission import operator_session, print_accepted, with_signing_options
from esnode.cli.cluster.status import seconds_of
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_UNREACHABLE, EXIT_USAGE, fail
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import (
    confirm,
    exits_on_error,
    note,
    now_unix_seconds,
    parsing_response,
    query_endpoint,
    random_bytes,
    with_operator_folder,
    with_socket,
    with_yes,
)
from esnode.cli.shared.params import folded
from esnode.cli.shared.text import echo, table
from esnode.display.cluster_text import cell_text, utc_time

if TYPE_CHECKING:
    from cluster.base.ids import NodeName
    from cluster.identity.chains import TrustedAuthority
    from cluster.identity.enrolment import OperatorKeys
    from cluster.identity.permissions import Permissions
    from esnode.cli.cluster.admission import OperatorSession

_TTL_SECONDS_MAX = 20 * 365 * 86_400


@click.group(cls=CommandGroup)
def operator() -> None:
    """List, add and remove operators.

    An operator key signs cluster changes such as approvals, removals and revocations. Creating
    invites and operators requires the authority key.

    \b
    esnode cluster operator list
    esnode cluster operator add ada --to ada-keys
    """


@operator.command()
@click.argument("name", callback=folded)
@click.option("--to", "folder", metavar="DIR", help="Output directory; default: ./CLUSTER-NAME.")
@click.option(
    "--role",
    type=click.Choice(["curtail", "operator", "admin"], case_sensitive=False),
    default="admin",
    show_default=True,
    help="curtail: only temporary limits. operator: all but approvals and revocations.",
)
@click.option(
    "--rack",
    "racks",
    multiple=True,
    metavar="RACK",
    help="Allow only the power of this rack; repeatable. Not for admin.",
)
@click.option("--ttl", metavar="TIME", help="Lifetime of the key, e.g. 90d; default: five years.")
@with_signing_options
@click.pass_context
@exits_on_error
def add(
    ctx: click.Context,
    name: str,
    folder: str | None,
    as_json: bool,
    operator_dir: str | None,
    cluster_name: str | None,
    socket_path: str | None,
    role: str = "admin",
    racks: tuple[str, ...] = (),
    ttl: str | None = None,
) -> None:
    """Create an operator key and register it with the cluster.

    Requires the authority key. Give the directory to the new operator, to be stored as
    ~/.config/esnode/CLUSTER. It contains no authority.key, so that operator cannot invite nodes.

    \b
    esnode cluster operator add ada
    esnode cluster operator add ada --to /media/stick/ada
    esnode cluster operator add ups --role curtail --rack r01 --ttl 90d
    """
    from cluster.base.ids import parse_node_name
    from cluster.identity.enrolment import add_operator
    from cluster.identity.operator_records import OperatorAdded
    from esnode.client import AgentUnreachable

    requested, permissions = parse_node_name(name), _permissions(role, racks)
    ttl_seconds = None if ttl is None else int(min(seconds_of("--ttl", ttl), _TTL_SECONDS_MAX))
    if ttl_seconds == 0:
        fail("--ttl must be at least 1s", code=EXIT_USAGE)
    session = operator_session(ctx, operator_dir, cluster_name, socket_path)
    authority = session.folder.authority_keys
    if authority is None:
        fail(
            f"{session.path}: authority.key is missing; it is required to create an operator",
            code=EXIT_USAGE,
        )
    _check_new(session, requested)
    if permissions.is_restricted:
        _check_racks(session, permissions)  # such a key cannot register itself later
    path = Path(folder) if folder else Path.cwd() / f"{authority.authority.name}-{requested}"
    keys = add_operator(
        authority,
        requested,
        now_unix_seconds=now_unix_seconds(),
        random_bytes=random_bytes,
        permissions=permissions,
        ttl_seconds=ttl_seconds,
    )
    _save(path, authority.authority, keys)
    note(f"keys of operator {requested} ({keys.operator.serial:x}): {path}; the operator should "
f"store them as ~/.config/esnode/{authority.authority.name}")  # fmt: skip
    expiry = utc_time(keys.operator.window.end_unix_seconds)
    note(f"the key has {permissions.describe()}; it expires at {expiry}")
    registration = OperatorAdded(
        certificate_der=keys.certificate.der, is_restricted=permissions.is_restricted
    )
    try:
        lines = session.submit(registration, by_authority=True)
    except AgentUnreachable as error:
        if permissions.is_restricted:
            fail(f"{error}; delete {path} and try again", code=EXIT_UNREACHABLE)
        note(f"note: {error}")
        lines = [
            f"operator {requested} created; its first signed command registers it with the cluster"
        ]
    print_accepted(lines, as_json=as_json)


def _permissions(role: str, racks: tuple[str, ...]) -> "Permissions":
    from cluster.base.ids import parse_rack
    from cluster.identity.permissions import OperatorRole, Permissions
    from cluster.identity.templates import RACKS_PER_ISSUER_MAX

    names = sorted({parse_rack(name) for text in racks for name in text.split(",")})
    if names and role == OperatorRole.ADMIN:
        fail("--rack needs --role curtail or --role operator", code=EXIT_USAGE)
    if len(names) > RACKS_PER_ISSUER_MAX:
        fail(f"a key can name at most {RACKS_PER_ISSUER_MAX} racks", code=EXIT_USAGE)
    return Permissions(role=OperatorRole(role), racks=tuple(names))


def _check_racks(session: "OperatorSession", permissions: "Permissions") -> None:
    known = {node["rack"] for node in session.status()["nodes"]}
    if unknown := [rack for rack in permissions.racks if rack not in known]:
        note(f"note: no node is in rack {', '.join(unknown)}; known: {', '.join(sorted(known))}")


def _check_new(session: "OperatorSession", name: "NodeName") -> None:
    """Exit if an operator of this name is known."""
    from esnode.cli.shared.operator_log import fetch_log, verify_log
    from esnode.client import AgentUnreachable

    own = session.folder.operator_keys
    standing = {} if own is None else {own.operator.name: own.operator.serial}
    with contextlib.suppress(AgentUnreachable):  # reported later, by `add`
        operator_log = verify_log(fetch_log(session.endpoint), session.folder.authority)
        standing |= {
            identity.name: identity.serial for identity in operator_log.log.operators.values()
        }
    if name in standing:
        fail(
            f"there is an operator {name} already ({standing[name]:x}): choose another name, or "
            "`esnode cluster operator remove` that one first",
            code=EXIT_USAGE,
        )


def _save(path: Path, authority: "TrustedAuthority", keys: "OperatorKeys") -> None:
    from cluster.base.files import (
        AUTHORITY_CERTIFICATE,
        OPERATOR_CERTIFICATE,
        OPERATOR_KEY,
        create_folder,
    )
    from cluster.identity.keyring import write_certificates_pem

    create_folder(
        path,
        {
            AUTHORITY_CERTIFICATE: write_certificates_pem(authority.certificate),
            OPERATOR_KEY: keys.signer.to_pem(),
            OPERATOR_CERTIFICATE: write_certificates_pem(keys.certificate),
        },
    )


@operator.command("remove")
@click.argument("name", callback=folded)
@click.option("--note", "reason", default="", metavar="TEXT", help="Recorded in the operator log.")
@with_signing_options
@with_yes
@click.pass_context
@exits_on_error
def remove_operator(
    ctx: click.Context,
    name: str,
    reason: str,
    is_sure: bool,
    as_json: bool,
    operator_dir: str | None,
    cluster_name: str | None,
    socket_path: str | None,
) -> None:
    """Revoke an operator. Requires the authority key; earlier commands stay valid.

    The operator's temporary limits are lifted. Limits that the operator cancelled stay cancelled.

    \b
    esnode cluster operator remove ada --note "left the company"
    """
    from cluster.identity.operator_records import CertificateRevoked
    from esnode.cli.shared.operator_log import fetch_log, verify_log

    session = operator_session(ctx, operator_dir, cluster_name, socket_path)
    operator_log = verify_log(fetch_log(session.endpoint), session.folder.authority)
    matches = [
        identity
        for identity in operator_log.log.operators.values()
        if name in (identity.name, str(identity.operator_id), f"{identity.serial:x}")
    ]
    if len(matches) != 1:
        choices = ", ".join(
            f"{identity.name} ({identity.serial:x})"
            for identity in operator_log.log.operators.values()
        )
        fail(
            f"{'several operators are' if matches else 'no operator is'} called {name!r} (known: "
            f"{choices or 'none'}); pass a serial. "
            "To revoke an operator who is not in the log yet, "
            "run `esnode cluster revoke --certificate SERIAL`",
            code=EXIT_USAGE,
        )
    for limit in operator_log.limit_log.limits:
        if limit.signed_by == matches[0].operator_id and limit.is_pending(now_unix_seconds()):
            note(f"! this lifts temporary limit {limit.id} ({limit.terms.reason})")
    confirm(f"Revoke operator {matches[0].name} ({matches[0].operator_id.short})?", is_sure=is_sure)
    statement = CertificateRevoked(serial=matches[0].serial, note=reason)
    print_accepted(session.submit(statement, by_authority=True), as_json=as_json)


@operator.command("list")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.cluster_operators/1).")
@with_socket
@with_operator_folder
@click.pass_context
@exits_on_error
def list_(
    ctx: click.Context,
    as_json: bool,
    operator_dir: str | None,
    cluster_name: str | None,
    socket_path: str | None,
) -> None:
    """List the authorized operators, according to the local agent's log.

    \b
    esnode cluster operator list
    """
    from esnode.cli.shared.operator_log import fetch_log, verify_log

    session = operator_session(ctx, operator_dir, cluster_name, socket_path)
    operator_log = verify_log(fetch_log(session.endpoint), session.folder.authority)
    own = session.folder.operator_keys
    rows: list[dict[str, Any]] = [
        {
            "name": identity.name,
            "id": str(identity.operator_id),
            "serial": f"{identity.serial:x}",
            "role": identity.permissions.role.value,
            "racks": list(identity.permissions.racks),
            "ends_at": utc_time(identity.window.end_unix_seconds),
            "is_own": own is not None and identity.operator_id == own.operator.operator_id,
            "records": sum(
                signed.record.signed_by == identity.operator_id
                for signed in operator_log.log.records
            ),
        }
        for identity in operator_log.log.operators.values()
    ]
    rows.sort(key=lambda row: str(row["name"]))
    if as_json:
        document = {"schema": "esnode.cluster_operators/1", "operators": rows}
        echo(json.dumps(document, indent=2))
        return
    if own is not None and not any(row["is_own"] for row in rows):
        note("note: your key is not in the log yet; your first signed command registers it")
    cells = [
        [str(row["name"]), str(row["id"])[:8], str(row["serial"]), str(row["ends_at"])[:10],
         str(row["records"]), row["role"], ",".join(row["racks"]) or "all",
         "you" if row["is_own"] else ""]
        for row in rows
    ]  # fmt: skip
    echo(
        table(
            ["OPERATOR", "ID", "SERIAL", "EXPIRES", "RECORDS", "ROLE", "RACKS", ""],
            cells,
            right=(4,),
        )
    )


@click.command()
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.operator_log/1).")
@click.pass_context
@exits_on_error
def log(ctx: click.Context, as_json: bool) -> None:
    """Show the log of signed operator commands.

    Each record references its predecessor. Two records with the same predecessor are a fork, caused
    by concurrent commands or a copied key. Both are kept, and the exit code is 1.

    \b
    esnode cluster log
    esnode cluster log --json --agent http://gpu-07:9100
    """
    from esnode.cli.shared.operator_log import fetch_log

    endpoint = query_endpoint(ctx)
    document = fetch_log(endpoint)
    with parsing_response(endpoint.shown):
        lines = [cell_text(record["line"]) for record in document["records"]]
        forks = [cell_text(fork) for fork in document.get("forks") or ()]
    if as_json:
        echo(json.dumps(document, indent=2))
    else:
        echo("\n".join(lines) if lines else "the operator log is empty")
        for fork in forks:
            note(f"! {fork}")
        if waiting := document.get("waiting"):
            note(f"! {waiting} records are waiting for an earlier record that this agent lacks")
    if forks:
        ctx.exit(EXIT_DEGRADED)

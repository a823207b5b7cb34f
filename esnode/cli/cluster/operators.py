"""`esnode cluster operator` and `log`.

Commands that have the operator's keys verify the log locally against the authority certificate.
"""

import json
from pathlib import Path
from typing import Any

import click

from esnode.cli.cluster.admission import operator_session, print_accepted, with_signing_options
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import (
    confirm,
    exits_on_error,
    note,
    query_endpoint,
    with_operator_folder,
    with_socket,
    with_yes,
)
from esnode.cli.shared.params import folded
from esnode.cli.shared.plans import apply_plan
from esnode.cli.shared.text import echo
from esnode.sdk.base.errors import parsing_response
from esnode.views.text.cluster_text import cell_text, utc_time
from esnode.views.text.text import table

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
    from esnode.sdk.cluster.operators import create_operator, parse_permissions

    permissions = parse_permissions(role, racks)
    ttl_seconds = None if ttl is None else int(min(seconds_of("--ttl", ttl), _TTL_SECONDS_MAX))
    if ttl_seconds == 0:
        fail("--ttl must be at least 1s", code=EXIT_USAGE)
    session = operator_session(ctx, operator_dir, cluster_name, socket_path)
    path = Path(folder) if folder else None
    print_accepted(
        create_operator(session, name, permissions, path=path, ttl_seconds=ttl_seconds),
        as_json=as_json,
    )


@operator.command("remove")
@click.argument("name", callback=folded)
@click.option("--note", "reason", default="", metavar="TEXT", help="Recorded in the operator log.")
@click.option(
    "--keep-limits",
    "keeps_limits",
    is_flag=True,
    help="Sign the operator's temporary limits again with the authority key, under new IDs.",
)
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
    keeps_limits: bool = False,
) -> None:
    """Revoke an operator. Requires the authority key; earlier commands stay valid.

    Without --keep-limits, the operator's temporary limits are lifted. Limits that the operator
    cancelled stay cancelled.

    \b
    esnode cluster operator remove ada --note "left the company"
    """
    from esnode.sdk.cluster.operators import plan_operator_removal

    session = operator_session(ctx, operator_dir, cluster_name, socket_path)
    plan = plan_operator_removal(session, name, reason, keeps_limits=keeps_limits)
    for line in plan.warnings:
        note(f"! {line}")
    confirm(
        f"Revoke operator {plan.operator.name} ({plan.operator.operator_id.short})?",
        is_sure=is_sure,
    )
    apply_plan(session, plan, as_json=as_json)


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
    session = operator_session(ctx, operator_dir, cluster_name, socket_path)
    operator_log = session.read_log()
    keys = session.keys.operator_keys
    rows: list[dict[str, Any]] = [
        {
            "name": identity.name,
            "id": str(identity.operator_id),
            "serial": f"{identity.serial:x}",
            "role": identity.permissions.role.value,
            "racks": list(identity.permissions.racks),
            "ends_at": utc_time(identity.window.end_unix_seconds),
            "is_own": keys is not None and identity.operator_id == keys.operator.operator_id,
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
    if keys is not None and not any(row["is_own"] for row in rows):
        note("note: your key is not in the log yet; your first signed command registers it")
    cells = [
        [
            str(row["name"]),
            str(row["id"])[:8],
            str(row["serial"]),
            str(row["ends_at"])[:10],
            str(row["records"]),
            row["role"],
            ",".join(row["racks"]) or "all",
            "you" if row["is_own"] else "",
        ]
        for row in rows
    ]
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
    """Show the log of signed operator commands, with the time on each signer's clock.

    Each record references its predecessor. Two records with the same predecessor are a fork, caused
    by concurrent commands or a copied key. Both are kept, and the next command merges them. Until
    then, the exit code is 1 if both branches change the same thing.

    \b
    esnode cluster log
    esnode cluster log --json --agent http://gpu-07:9100
    """
    from esnode.client.routes import fetch
    from esnode.model.routes.cluster import OPERATOR_LOG

    endpoint = query_endpoint(ctx)
    document = fetch(endpoint, OPERATOR_LOG)
    with parsing_response(endpoint.shown):
        lines = [
            "  ".join(cell_text(record[key]) for key in ("written_at", "line"))
            for record in document["records"]
        ]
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

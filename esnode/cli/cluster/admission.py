"""`esnode cluster approve` and `revoke`.

Operator records are irreversible, so confirmation prompts include the node's id.
"""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.exits import exiting
from esnode.cli.shared.node_jobs import note_abandoned_jobs
from esnode.cli.shared.node_lookup import parse_serial
from esnode.cli.shared.options import (
    confirm,
    control_endpoint,
    exits_on_error,
    load_operator_folder,
    note,
    with_operator_folder,
    with_socket,
    with_yes,
)
from esnode.cli.shared.plans import ProgressPrinter, apply_plan, print_result
from esnode.sdk.base.session import Session

if TYPE_CHECKING:
    from cluster.identity.credentials import OperatorCredentials
    from esnode.client import AgentEndpoint
    from esnode.sdk.base.plan import RecordPlan
    from esnode.sdk.cluster.admission import NodePlan


def with_signing_options[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the options of a command that signs an operator record."""
    json_option = click.option(
        "--json", "as_json", is_flag=True, help="As JSON (esnode.operator_record/1)."
    )
    return json_option(with_socket(with_operator_folder(command)))


class OperatorSession(Session):
    """A session with keys that are loaded already, which prints its notes."""

    def __init__(self, *, endpoint: AgentEndpoint, path: Path, keys: OperatorCredentials) -> None:
        super().__init__(
            endpoint, operator_dir=path, on_progress=ProgressPrinter(prints_records=False)
        )
        self._loaded = path, keys

    @exiting
    def require_operator(self, rack: str | None = None) -> None:
        """Exit unless the key may change this rack's power or, without one, the whole cluster."""
        super().require_operator(rack)


def operator_session(
    ctx: click.Context,
    operator_dir: str | None,
    cluster_name: str | None,
    socket_path: str | None,
) -> OperatorSession:
    """Load the operator's keys and locate the control socket."""
    path, keys = load_operator_folder(operator_dir, cluster_name)
    return OperatorSession(endpoint=control_endpoint(ctx, socket_path), path=path, keys=keys)


def print_accepted(lines: list[str], *, as_json: bool) -> None:
    """Print the agent's summaries of the accepted records."""
    for line in lines[:-1]:
        note(line)
    print_result(lines[-1], as_json=as_json, accepted=True)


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
    from esnode.sdk.cluster.admission import plan_approval

    session = operator_session(ctx, operator_dir, cluster_name, socket_path)
    apply_plan(session, plan_approval(session, node, invite), as_json=as_json)


def _show_consequences(session: Session, plan: NodePlan) -> None:
    for line in plan.warnings:
        note(f"note: {line}")
    note_abandoned_jobs(session.endpoint, plan.node["id"], plan.node["name"])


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
    from esnode.sdk.cluster.admission import (
        node_label,
        plan_certificate_revocation,
        plan_node_revocation,
    )

    if (node is None) == (certificate is None):
        fail("pass either NODE or --certificate SERIAL", code=EXIT_USAGE)
    session = operator_session(ctx, operator_dir, cluster_name, socket_path)
    plan: RecordPlan
    if node is not None:
        plan = plan_node_revocation(session, node, reason)
        _show_consequences(session, plan)
        question = f"Permanently revoke the key of {node_label(plan.node)}?"
    else:
        serial = parse_serial(certificate or "")
        plan = plan_certificate_revocation(session, serial, reason)
        question = f"Revoke certificate {serial:x}?"
    confirm(question, is_sure=is_sure)
    apply_plan(session, plan, as_json=as_json)

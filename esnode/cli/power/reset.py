"""`esnode power reset`: give a rack new ledgers."""

import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import click

from esnode.cli.cluster.admission import operator_session, print_accepted, with_signing_options
from esnode.cli.cluster.status import seconds_of
from esnode.cli.power.client import FOLLOW_SECONDS, exits_on_rejection, fetch_power_context, sign
from esnode.cli.shared.interrupts import message_on_interrupt
from esnode.cli.shared.options import confirm, exits_on_error, note, with_yes
from esnode.cli.shared.text import echo
from esnode.runtime.clock import monotonic_seconds

if TYPE_CHECKING:
    from cluster.base.ids import NodeId
    from cluster.rack.ledger.commands import RetireCommand
    from esnode.cli.cluster.admission import OperatorSession
    from esnode.cli.power.client import PowerContext
    from esnode.client import AgentEndpoint
    from esnode.power.admin.inventory import InventoryNode

_AGAIN = "nodes stay at their floors until this command is run again"
_Reports = dict["NodeId", dict[str, Any]]
"""By node: its status of the domain, with the node's own `state`. Empty if it did not answer."""


@click.command()
@click.argument("rack")
@click.option(
    "--powered-off",
    "off",
    metavar="NODE",
    multiple=True,
    help="Confirm that NODE is powered off, and retire it. Repeatable.",
)
@click.option("--dry-run", is_flag=True, help="Preview only; change nothing.")
@click.option(
    "--timeout", default="60s", show_default=True, metavar="TIME", help="Limit for each step."
)
@with_signing_options
@with_yes
@click.pass_context
@exits_on_error
@exits_on_rejection
def reset(
    ctx: click.Context,
    /,
    rack: str,
    off: tuple[str, ...],
    dry_run: bool,
    timeout: str,
    is_sure: bool,
    as_json: bool,
    **keys: str | None,
) -> None:
    """Give RACK new ledgers, after its nodes were quarantined or all of them were lost.

    Every node first drops to its floor. When all have confirmed that, the budget is divided
    equally and trading resumes. The budget, slots and jobs stay. If no member remains, new nodes
    of the rack take the slots. The command can be repeated after an interruption.

    \b
    esnode power reset r01
    esnode power reset r01 --powered-off gpu-07
    """
    from esnode.cli.power.members import find_retiring_node
    from esnode.power.admin.budgets import find_domain_config
    from esnode.power.admin.errors import raise_if_any
    from esnode.power.admin.reset import plan_reset

    seconds = seconds_of("--timeout", timeout)
    session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    context = fetch_power_context(session)
    config = find_domain_config(rack, context.domain_configs, context.racks)
    gone = [find_retiring_node(context, name)[0].node_id for name in off]
    first = plan_reset(config, context.machines, gone)
    nodes = [node for node in context.machines if node.node_id in first.signers]
    reports = _read(session.endpoint, nodes, first)
    raise_if_any([line for node in nodes if (line := _obstacle(node, reports[node.node_id]))])
    echo(_preview(context, first, reports), err=as_json or not dry_run)
    if not dry_run:
        confirm(f"Reset the ledgers of {config.domain_id}?", is_sure=is_sure)
        print_accepted(_apply(session, context, first, nodes, seconds), as_json=as_json)


@message_on_interrupt(_AGAIN)
def _apply(
    session: "OperatorSession",
    context: "PowerContext",
    first: "RetireCommand",
    nodes: Sequence["InventoryNode"],
    seconds: float,
) -> list[str]:
    from esnode.power.admin.errors import PowerCommandError
    from esnode.power.admin.reset import plan_reopening

    def wait(goal: str, is_done: Callable[[dict[str, Any]], bool]) -> _Reports:
        deadline, shown = monotonic_seconds() + seconds, ""
        while True:
            reports = _read(session.endpoint, nodes, first)
            late = ", ".join(node.name for node in nodes if not is_done(reports[node.node_id]))
            if not late:
                return reports
            if monotonic_seconds() >= deadline:
                raise PowerCommandError(
                    f"{late} did not {goal} within {seconds:g} s; see `esnode power status` "
                    f"there. Such {_AGAIN}"
                )
            if late != shown:
                note(f"waiting for {late} to {goal}")
            shown = late
            time.sleep(FOLLOW_SECONDS)

    for line in sign(session, context, first):
        note(line)
    prefix = f"{first.epoch.number}-"
    reports = wait("drop to the floor", lambda one: str(one.get("reset_token")).startswith(prefix))
    second = plan_reopening(first, {node: one["reset_token"] for node, one in reports.items()})
    lines = sign(session, fetch_power_context(session), second)
    epoch = [second.epoch.number + 1, second.rank]
    wait(
        "open a new ledger",
        lambda one: one.get("epoch") == epoch and one["state"] not in ("starting", "quarantined"),
    )
    return lines


def _read(
    endpoint: "AgentEndpoint", nodes: Sequence["InventoryNode"], record: "RetireCommand"
) -> _Reports:
    from esnode.cli.power.demand_reader import node_reader
    from esnode.client import AgentRefused, AgentUnreachable

    reports: _Reports = {}
    for node in nodes:
        try:
            power = node_reader(endpoint, endpoint, node)("/v1/power", schema="esnode.power/")
            domains = (one for one in power["currencies"] if one["currency"] == record.domain_id)
            reports[node.node_id] = next(domains) | {"state": power["state"]}
        except (AgentRefused, AgentUnreachable, KeyError, TypeError, StopIteration):
            reports[node.node_id] = {}
    return reports


def _obstacle(node: "InventoryNode", report: dict[str, Any]) -> str:
    if not report:
        return f"{node.name} does not answer, or is older than 0.4.0; start or upgrade its agent"
    if "reset_token" not in report:
        return f"upgrade {node.name} first: an agent older than 0.4.0 cannot reset its ledger"
    if report["state"] in ("observing", "static", "unavailable"):
        return (
            f"{node.name} cannot confirm a cap, because it is {report['state']}; see `esnode "
            "power status` there"
        )
    return ""


def _preview(context: "PowerContext", record: "RetireCommand", reports: _Reports) -> str:
    names, slots = context.names, dict(record.added)
    lines = [f"RESET LEDGERS of {record.domain_id}", ""]
    for node_id in (*record.signers, *record.out):
        if node_id in record.out:
            fate = "retired as powered off"
        elif node_id in slots:
            fate = f"takes slot {slots[node_id]}"
        else:
            fate = f"{reports[node_id]['state']}; gets a new ledger"
        lines.append(f"  {names.get(node_id, node_id.short)}: {fate}")
    return "\n".join([*lines, "", "! every node runs at its floor for a few seconds"])

"""`esnode power reset`: give a rack new ledgers."""

from typing import TYPE_CHECKING

import click

from esnode.base.inputs.ranges import expand_names
from esnode.cli.cluster.admission import operator_session, with_signing_options
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.options import confirm, exits_on_error, with_yes
from esnode.cli.shared.plans import apply_plan
from esnode.cli.shared.text import echo

if TYPE_CHECKING:
    from cluster.power.ledger.commands import RetireCommand
    from esnode.sdk.base.context import PowerContext
    from esnode.sdk.power.reset import Reports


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
    from esnode.sdk.power.reset import UNFINISHED, plan_reset

    seconds = seconds_of("--timeout", timeout)
    session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    plan = plan_reset(session, rack, expand_names(off))
    echo(_preview(plan.context, plan.command, plan.reports), err=as_json or not dry_run)
    if not dry_run:
        confirm(f"Reset the ledgers of {plan.command.domain_id}?", is_sure=is_sure)
        apply_plan(
            session,
            plan,
            as_json=as_json,
            step_seconds=seconds,
            on_interrupt=UNFINISHED,
        )


def _preview(context: PowerContext, record: RetireCommand, reports: Reports) -> str:
    names = context.names
    slots = dict(record.added)
    lines = [f"RESET LEDGERS of {record.domain_id}", ""]
    for node_id in (*record.signers, *record.retired):
        if node_id in record.retired:
            fate = "retired as powered off"
        elif node_id in slots:
            fate = f"takes slot {slots[node_id]}"
        else:
            report = reports[node_id]
            fate = f"{report.state if report else 'not answering'}; gets a new ledger"
        lines.append(f"  {names.get(node_id, node_id.short)}: {fate}")
    return "\n".join([*lines, "", "! every node runs at its floor for a few seconds"])

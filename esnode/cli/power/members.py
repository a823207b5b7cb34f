"""`esnode power join` and `retire`: change the members of a power domain."""

from typing import TYPE_CHECKING

import click

from esnode.cli.cluster.admission import operator_session, with_signing_options
from esnode.cli.power.changes import TIMEOUT, with_change_options
from esnode.cli.power.client import watts_or_none, with_wait
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.node_jobs import note_abandoned_jobs
from esnode.cli.shared.options import confirm, exits_on_error, note, with_yes
from esnode.cli.shared.plans import apply_plan, open_operator
from esnode.cli.shared.text import echo

if TYPE_CHECKING:
    from esnode.sdk.operator import Operator


@click.command()
@click.argument("node")
@click.option(
    "--slot",
    metavar="SLOT",
    help="The node's position in the rack, e.g. u07. Default: an empty slot, or else a new one.",
)
@click.option("--floor", metavar="WATTS", help="Floor of the slot [new slot: the lowest cap].")
@with_change_options
@click.option(
    "--domain",
    "--currency",
    "domain",
    metavar="NAME",
    help="Only this power domain; default: the node's rack and every domain above.",
)
@with_signing_options
@with_yes
@with_wait
@click.pass_context
@exits_on_error
def join(
    ctx: click.Context,
    /,
    node: str,
    slot: str | None,
    domain: str | None,
    is_sure: bool,
    as_json: bool,
    wait: str,
    floor: str | None = None,
    dry_run: bool = False,
    timeout: str = TIMEOUT,
    **keys: str | None,
) -> None:
    """Add NODE to its rack's power budget, creating the slot if needed.

    For a new slot, the other nodes first lower their caps to make room for its floor. If the budget
    is too small, nothing changes and the error names the missing watts. The node starts at its
    floor and receives more power from its peers within seconds. It also joins every row or feed
    that contains its rack, and stays parked until it is in all of them.

    \b
    esnode power join gpu-17
    esnode power join gpu-17 --slot u07
    """
    from esnode.cli.power.previews import preview_change, preview_join
    from esnode.sdk.previews.slowdown import newcomer_warnings, preview_layout_slowdown
    from esnode.views.text.power.slowdown import slowdown_text

    floor_watts = watts_or_none("--floor", floor)
    seconds = seconds_of("--timeout", timeout)
    operator = open_operator(ctx, keys)
    slot = _default_slot(operator, node) if slot is None else slot
    plan = operator.plan_join(node, slot, floor_watts=floor_watts, domain=domain)
    context = plan.context
    layout = plan.layout
    for above in plan.above:
        echo(preview_join(above.command, plan.machine.name), err=as_json or not dry_run)
        for line in above.warnings:
            if line not in plan.notes:  # those follow below
                note(f"! {line}")
    if layout is not None:
        slowdown = slowdown_text(
            preview_layout_slowdown(operator.agent.endpoint, context, layout.config, layout.effect)
        )
        echo(preview_change(layout.effect, context.names, slowdown), err=as_json or not dry_run)
    echo(preview_join(plan.command, plan.machine.name), err=as_json or not dry_run)
    unmet = newcomer_warnings(operator.agent.endpoint, plan.machine)
    for line in (*plan.notes, *unmet):
        note(f"! {line}")
    if not dry_run:
        confirm(f"Add {plan.machine.name} to slot {plan.command.slot}?", is_sure=is_sure)
        apply_plan(
            operator,
            plan,
            as_json=as_json,
            wait_seconds=seconds_of("--wait", wait),
            step_seconds=seconds,
            prints_steps=False,  # the preview has shown them, and `esnode cluster log` lists them
        )


def _default_slot(operator: Operator, node: str) -> str:
    """Return the slot that `cluster join` proposed, or the one that the node already has."""
    from esnode.cli.shared.slot_advice import free_slot
    from esnode.power.budgets.inventory import read_machines
    from esnode.power.budgets.node_lookup import find_machine
    from esnode.power.wiring.ids import rack_tag, rack_tag_in

    cluster = operator.agent.cluster()
    machine = find_machine(read_machines(cluster), node)
    domain = operator.agent.rack_power(machine.rack)
    for slot in domain["slots"]:
        if slot["node_id"] == machine.node_id.hex():
            return slot["slot"]
    proposed = free_slot(domain, machine.name)
    tag = rack_tag(machine.rack)
    if any(rack_tag_in(summary["id"]) == tag for summary in cluster.get("domains", ())):
        fail(
            f"rack {machine.rack} has phases or banks, so the slot must match the node's wiring; "
            f"pass --slot, such as --slot {proposed}",
            code=EXIT_USAGE,
        )
    return proposed


@click.command()
@click.argument("node")
@click.option("--powered-off", is_flag=True, help="Confirm that the node is powered off.")
@click.option("--evidence", default="", metavar="TEXT", help="How you verified it; logged.")
@click.option("--replace-with", metavar="NODE", help="Node to add as a replacement.")
@click.option("--slot", metavar="SLOT", help="Slot of the replacement; default: the same slot.")
@click.option("--insist", is_flag=True, help="Proceed even if remaining nodes are unreachable.")
@click.option(
    "--domain",
    "--currency",
    "domain",
    metavar="NAME",
    help="Power domain; default: the node's rack.",
)
@with_signing_options
@with_yes
@with_wait
@click.pass_context
@exits_on_error
def retire(
    ctx: click.Context,
    /,
    node: str,
    powered_off: bool,
    evidence: str,
    replace_with: str | None,
    slot: str | None,
    insist: bool,
    domain: str | None,
    is_sure: bool,
    as_json: bool,
    wait: str,
    **keys: str | None,
) -> None:
    """Decommission the powered-off NODE and redistribute the watts above its floor.

    An unreachable node keeps its allocation, because its hardware may still draw up to its cap.
    Verify at its BMC or outlet that it is off. Every remaining node must acknowledge; until then,
    power trading stops but the budget stays enforced. `esnode cluster recover` does this too, and
    also resumes the node's jobs.

    \b
    esnode power retire gpu-07 --powered-off --evidence "outlet 7 switched off"
    esnode power retire gpu-07 --powered-off --replace-with gpu-17
    """
    from esnode.cli.power.previews import preview_retire
    from esnode.sdk.power.members import plan_retirement

    if not powered_off:
        fail(
            f"{node} may draw power even if it is unreachable. Verify at its BMC or outlet that "
            "it is off, then pass --powered-off",
            code=EXIT_USAGE,
        )
    if slot is not None and replace_with is None:
        fail("--slot requires --replace-with", code=EXIT_USAGE)
    session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    plan = plan_retirement(
        session,
        node,
        domain=domain,
        evidence=evidence,
        replace_with=replace_with,
        slot=slot,
        is_insisting=insist,
    )
    note(preview_retire(plan.effect, plan.newcomers))
    for line in plan.notes:
        note(f"note: {line}")
    name = plan.machine.name
    note_abandoned_jobs(session.endpoint, plan.machine.node_id.hex(), name)
    confirm(f"Confirm that {name} is powered off, and redistribute its power?", is_sure=is_sure)
    apply_plan(session, plan, as_json=as_json, wait_seconds=seconds_of("--wait", wait))

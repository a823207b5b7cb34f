"""`esnode power join` and `retire`: change the members of a power domain."""

from typing import TYPE_CHECKING, Any

import click

from esnode.cli.cluster.admission import operator_session, print_accepted, with_signing_options
from esnode.cli.power.changes import TIMEOUT, apply_change, with_change_options
from esnode.cli.power.client import (
    PowerContext,
    exits_on_rejection,
    fetch_power_context,
    follow,
    poll_power_context,
    sign,
    watts_option,
    with_wait,
)
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.node_jobs import note_abandoned_jobs
from esnode.cli.shared.options import confirm, exits_on_error, note, with_yes
from esnode.cli.shared.slot_advice import reserved_floor_hint
from esnode.cli.shared.text import echo
from esnode.inputs.names import fold_name

if TYPE_CHECKING:
    from cluster.rack.ledger.commands import ChangePrepared, JoinCommand
    from cluster.rack.ledger.domain_config import DomainConfig
    from esnode.power.admin.inventory import InventoryNode
    from esnode.power.admin.memberships import SlotAssignment


@click.command()
@click.argument("node")
@click.option(
    "--slot", required=True, metavar="SLOT", help="The node's position in the rack, e.g. u07."
)
@click.option("--floor", metavar="WATTS", help="Floor of the slot [new slot: the lowest cap].")
@with_change_options
@click.option(
    "--domain",
    "--currency",
    "currency",
    metavar="NAME",
    help="Power domain; default: the node's rack.",
)
@with_signing_options
@with_yes
@with_wait
@click.pass_context
@exits_on_error
@exits_on_rejection
def join(
    ctx: click.Context,
    /,
    node: str,
    slot: str,
    currency: str | None,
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
    floor and receives more power from its peers within seconds.

    \b
    esnode power join gpu-17 --slot u07
    """
    from esnode.cli.power.previews import preview_change, preview_join
    from esnode.cli.power.slowdown import change_slowdown
    from esnode.power.admin.budgets import find_domain_config
    from esnode.power.admin.layout_changes import plan_change, slot_name
    from esnode.power.admin.node_lookup import find_machine

    floor_watts = None if floor is None else watts_option("--floor", floor)
    session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    context = fetch_power_context(session)
    machine = find_machine(context.machines, node)
    config = find_domain_config(currency or machine.rack, context.domain_configs, context.racks)
    slot = slot_name(config, slot)
    if config.layout.slot(slot) is None or config.changed_layout is not None:
        context = poll_power_context(session, context, lambda now: _has_reported(now, config, node))
        machine, config = (
            find_machine(context.machines, node),
            context.domain_configs[config.domain_id],
        )
    command = _plan_join(context, config, machine, slot, creates_slot=True)
    change = _slot_change(config, machine, slot, floor_watts)
    if change is not None:
        known = context.known_of(config.domain_id)
        plan = plan_change(config, change, known=known, machines=context.machines)
        slowdown = change_slowdown(session.endpoint, context.machines, config, plan)
        echo(preview_change(plan, context.names, slowdown), err=as_json or not dry_run)
    echo(preview_join(command, machine.name), err=as_json or not dry_run)
    support = context.power.get("peak_support", {})
    if config.peak_watts is not None and support.get(machine.node_id.hex()) is False:
        note(
            f"! {machine.name} runs an older esnode agent that ignores the peak and every budget "
            "set with one; the other nodes will lower their caps to compensate. Upgrade it first"
        )
    if dry_run:
        return
    confirm(f"Add {machine.name} to slot {slot}?", is_sure=is_sure)
    if change is not None:
        for line in apply_change(session, context, change, timeout):
            note(line)
        context = fetch_power_context(session)
        command = _plan_join(context, context.domain_configs[config.domain_id], machine, slot)
    print_accepted(sign(session, context, command), as_json=as_json)
    node_id, name = str(machine.node_id), machine.name
    if not follow(
        session.endpoint, wait, lambda power: join_progress(power, config.domain_id, node_id, name)
    ):
        note(f"note: {name} does not enforce a cap yet; `esnode power explain {name}` says why")


def _has_reported(context: PowerContext, config: "DomainConfig", node: str) -> bool:
    """Whether the agent has the node's first report, or waiting for it would be pointless."""
    from esnode.power.admin.node_lookup import find_machine

    machine = find_machine(context.machines, node)
    support = context.known_of(config.domain_id).layout_support
    if support is None or not machine.is_reporting:
        return True
    return machine.node_id in support and machine.lowest_watts is not None


def _plan_join(
    context: PowerContext,
    config: "DomainConfig",
    machine: "InventoryNode",
    slot: str,
    *,
    creates_slot: bool = False,
) -> "JoinCommand":
    from esnode.power.admin.memberships import SlotAssignment, plan_join

    return plan_join(
        config,
        SlotAssignment(machine=machine, slot=slot),
        known=context.known_of(config.domain_id),
        machines=context.machines,
        creates_slot=creates_slot,
    )


def _slot_change(
    config: "DomainConfig", machine: "InventoryNode", name: str, floor_watts: int | None
) -> "ChangePrepared | None":
    """The change that creates or resizes the slot; None if the slot is used as it is."""
    from cluster.rack.ledger.commands import ChangePrepared, Slot
    from esnode.power.admin.layout_changes import floor_for

    existing = config.layout.slot(name)
    if existing is not None and floor_watts in (None, existing.floor_watts):
        if (machine.lowest_watts or 0) > existing.floor_watts:
            note(
                f"! {machine.name} can exceed the {existing.floor_watts:,} W floor of slot {name} "
                f"even at its lowest cap; pass --floor {floor_for(machine, None)}"
            )
        return None
    slot = Slot(name=name, floor_watts=floor_for(machine, floor_watts))
    return ChangePrepared(currency=config.domain_id, slots=(slot,))


def join_progress(
    power: dict[str, Any], currency: str, node_id: str, name: str
) -> tuple[bool, str]:
    """Return whether a new member enforces a cap, and a progress line."""
    for domain in power["currencies"]:
        for slot in domain["slots"] if domain["currency"] == currency else ():
            if slot["node_id"] == node_id:
                state = str(slot["state"])
                return state in ("enforcing", "static"), f"{name} in slot {slot['slot']}: {state}"
    return False, f"{name} is not in its slot yet"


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
    "currency",
    metavar="NAME",
    help="Power domain; default: the node's rack.",
)
@with_signing_options
@with_yes
@with_wait
@click.pass_context
@exits_on_error
@exits_on_rejection
def retire(
    ctx: click.Context,
    /,
    node: str,
    powered_off: bool,
    evidence: str,
    replace_with: str | None,
    slot: str | None,
    insist: bool,
    currency: str | None,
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
    from esnode.power.admin.budgets import find_domain_config
    from esnode.power.admin.memberships import plan_retire

    if not powered_off:
        fail(
            f"{node} may draw power even if it is unreachable. Verify at its BMC or outlet that "
            "it is off, then pass --powered-off",
            code=EXIT_USAGE,
        )
    if slot is not None and replace_with is None:
        fail("--slot requires --replace-with", code=EXIT_USAGE)
    session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    context = fetch_power_context(session)
    machine, rack = find_retiring_node(context, node)
    config = find_domain_config(currency or rack, context.domain_configs, context.racks)
    newcomer = _newcomer(context, config, machine, replace_with, slot)
    plan = plan_retire(
        config,
        machine,
        evidence=evidence,
        newcomer=newcomer,
        known=context.known_of(config.domain_id),
        machines=context.machines,
        is_insisting=insist,
    )
    names = {other.node_id: other.name for other in context.machines}
    comes = {names.get(node_id, node_id.short): where for node_id, where in plan.decree.added}
    note(preview_retire(plan, comes))
    for old in config.slots:
        if old.node_id == machine.node_id and old.name not in comes.values():
            note(f"note: {reserved_floor_hint(config.domain_id, old.name, old.floor_watts)}")
    note_abandoned_jobs(session.endpoint, machine.node_id.hex(), machine.name)
    confirm(
        f"Confirm that {machine.name} is powered off, and redistribute its power?", is_sure=is_sure
    )
    print_accepted(sign(session, context, plan.decree), as_json=as_json)
    number = plan.decree.epoch.number
    if not follow(
        session.endpoint, wait, lambda power: retire_progress(power, config.domain_id, number)
    ):
        note("note: not every node has acknowledged yet; see `esnode power status`")


def retire_progress(power: dict[str, Any], currency: str, before: int) -> tuple[bool, str]:
    """Return whether epoch `before` has ended, and a progress line."""
    for domain in power["currencies"]:
        if domain["currency"] == currency:
            if domain["epoch"][0] > before:
                return True, (
                    "node decommissioned; the watts above its floor were redistributed. Its "
                    "floor stays reserved for the slot until `esnode power slot remove`"
                )
            absent = (domain["closing"] or {}).get("absent") or ()
            waits = ", ".join(str(name) for name in absent[:4])
            return (
                False,
                f"waiting for acknowledgement from {waits}"
                if waits
                else "decommissioning is in progress",
            )
    return False, "this node is no longer in the power domain"


def find_retiring_node(context: PowerContext, text: str) -> "tuple[InventoryNode, str]":
    """Find the node to retire and its rack, even if gossip no longer knows the node."""
    from esnode.power.admin.inventory import InventoryNode
    from esnode.power.admin.node_lookup import find_machine

    met = {node.node_id for node in context.machines}
    names = {node_id: name for name, node_id in context.said.log.forgotten}
    forgotten = [
        InventoryNode(
            node_id=slot.node_id,
            name=names.get(slot.node_id, slot.node_id.short),
            rack=config.domain_id.partition(":")[2],
            state="forgotten",
        )
        for config in context.domain_configs.values()
        for slot in config.slots
        if slot.node_id is not None and slot.node_id not in met
    ]
    machines = [*context.machines, *forgotten]
    # A reimaged machine shares its name with its successor, and only the old one can be retired.
    old = [
        node
        for node in machines
        if node.name == fold_name(text)
        and not node.is_reporting
        and any(config.has_slot(node.node_id) for config in context.domain_configs.values())
    ]
    machine = old[0] if len(old) == 1 else find_machine(machines, text)
    return machine, machine.rack


def _newcomer(
    context: PowerContext,
    config: "DomainConfig",
    gone: "InventoryNode",
    text: str | None,
    slot: str | None,
) -> "SlotAssignment | None":
    from esnode.power.admin.memberships import SlotAssignment
    from esnode.power.admin.node_lookup import find_machine

    if text is None:
        return None
    old = next((one.name for one in config.slots if one.node_id == gone.node_id), None)
    where = slot or old
    if where is None:
        fail(f"{gone.name} has no slot; pass --slot SLOT", code=EXIT_USAGE)
    is_shared = sum(node.name == gone.name for node in context.machines) > 1
    machines = [node for node in context.machines if not is_shared or node.node_id != gone.node_id]
    return SlotAssignment(machine=find_machine(machines, text), slot=where)

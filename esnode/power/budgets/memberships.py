"""Validates adding nodes to a rack's power budget and retiring them.

Each member has a *slot* in the budget, and records its part of the power in a durable *ledger*. To
*retire* a node is to declare it powered off for good, so that the others may use its power.

An *epoch* is a period that loses no member. A retirement ends it: every remaining node signs a
closing statement, and the retired node's allocation is redistributed. The budget would be exceeded
if that node still drew power, so retirement is rejected while the node is reporting.
"""

from collections.abc import Sequence

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.enforcement_grade import SILENT_SECONDS
from cluster.power.ledger.commands import (
    RELEASE_EVIDENCE,
    TEXT_CHARACTERS_MAX,
    JoinCommand,
    RetireCommand,
    check_power_command,
)
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.units import Epoch
from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.placeholders import only_name
from esnode.power.budgets.blocked_udp import udp_advice
from esnode.power.budgets.errors import PowerCommandError, raise_if_any
from esnode.power.budgets.inventory import InventoryDomain, InventoryNode
from esnode.power.budgets.layout_changes import check_no_pending_change, reporting_problems
from esnode.power.budgets.node_lookup import check_rack

FRESH_SECONDS = 10.0
"""Members report their ledgers every second; an older report is stale."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SlotAssignment:
    """A joining node and its slot."""

    machine: InventoryNode
    slot: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RetirePlan:
    """A retirement record and its effect."""

    command: RetireCommand
    retired: tuple[str, ...]
    """Names of the retired nodes."""
    signers: tuple[str, ...]
    """Nodes whose closing statement is required."""
    absent: tuple[str, ...]
    """Signers that are not reporting, with the time since their last report."""
    notes: tuple[str, ...]


def plan_join(
    config: DomainConfig,
    newcomer: SlotAssignment,
    *,
    domain: InventoryDomain,
    machines: Sequence[InventoryNode],
    creates_slot: bool = False,
) -> JoinCommand:
    """Build the record that adds a node to the budget.

    Raises:
        PowerCommandError: the record would be ignored, or the slot is occupied.
    """
    epoch = epoch_of(config, domain)
    raise_if_any(
        _newcomer_problems(config, newcomer, epoch, machines, leaving=(), creates_slot=creates_slot)
    )
    _check_layout(config, newcomer, domain)
    if config.closings_of(epoch):
        absent = ", ".join(domain.absent) or "unknown nodes"
        raise PowerCommandError(
            f"a retirement is in progress in {config.domain_id} (waiting for {absent}); retry "
            "when it completes, or add the node with the option --replace-with of "
            "`esnode cluster recover`"
        )
    return JoinCommand(
        domain_id=config.domain_id,
        node_id=newcomer.machine.node_id,
        slot=newcomer.slot,
        epoch=epoch,
    )


def plan_retire(
    config: DomainConfig,
    machine: InventoryNode,
    *,
    evidence: str,
    newcomer: SlotAssignment | None,
    domain: InventoryDomain,
    machines: Sequence[InventoryNode],
    is_insisting: bool,
) -> RetirePlan:
    """Build the record that ends the epoch, superseding any pending retirement.

    Raises:
        PowerCommandError: the node is alive, or a required signer is not reporting.

    `is_insisting` proceeds although a required signer is not reporting.
    """
    epoch = epoch_of(config, domain)
    _check_retirable(config, machine, epoch)
    if len(evidence) > TEXT_CHARACTERS_MAX or not evidence.isprintable():
        raise PowerCommandError(
            f"--evidence must be one line of at most {TEXT_CHARACTERS_MAX} characters",
            is_usage=True,
        )
    if newcomer is not None:
        problems = _newcomer_problems(config, newcomer, epoch, machines, leaving=(machine.node_id,))
        raise_if_any(problems)
        _check_layout(config, newcomer, domain)
    command = _next_retirement(config, epoch, machine.node_id, newcomer, evidence)
    names = {node.node_id: node.name for node in machines}
    absent = _absent_signers(command, domain, machines)
    if absent and not is_insisting:
        raise PowerCommandError(
            "retirement requires an acknowledgement from every remaining node, and these have "
            f"not reported within {SILENT_SECONDS:.0f} s: {', '.join(absent)}. Start their "
            "agents, or use `esnode power retire` with --insist; power trading then pauses until "
            "they return or are retired"
        )
    notes = []
    if pending := config.closings_of(epoch):
        notes.append(f"supersedes the pending retirement of rank {pending[-1].rank}")
    return RetirePlan(
        command=command,
        retired=tuple(names.get(node_id, node_id.short) for node_id in command.retired),
        signers=tuple(names.get(node_id, node_id.short) for node_id in command.signers),
        absent=absent,
        notes=tuple(notes),
    )


def plan_release(
    config: DomainConfig,
    leaving: Sequence[NodeId],
    *,
    domain: InventoryDomain,
    machines: Sequence[InventoryNode],
) -> RetireCommand:
    """Build the record that ends the epoch without the running nodes of racks that leave.

    Raises:
        PowerCommandError: a remaining node is not reporting.
    """
    epoch = epoch_of(config, domain)
    command = RetireCommand(
        domain_id=config.domain_id,
        epoch=epoch,
        rank=0,
        members=config.members_of(epoch),
        retired=tuple(leaving),
        evidence=RELEASE_EVIDENCE,
    )
    if absent := _absent_signers(command, domain, machines):
        advice = udp_advice(machines, command.signers) or (
            "Start their agents, or power the nodes off and run "
            f"`esnode cluster recover {only_name(domain.absent, 'NODE')} --powered-off`"
        )
        raise PowerCommandError(
            f"every remaining node of {config.domain_id} must acknowledge that a rack leaves, and "
            f"these are not reporting: {shortened_list(absent)}. {advice}"
        )
    return command


def is_member(config: DomainConfig, node_id: NodeId, domain: InventoryDomain | None) -> bool:
    """Whether the node is known to be a member of the current epoch."""
    epoch = domain.epoch if domain is not None else None
    return epoch is not None and node_id in config.members_of(epoch)


def _check_layout(config: DomainConfig, newcomer: SlotAssignment, domain: InventoryDomain) -> None:
    """Refuse an agent that would ignore earlier changes, and a slot that is being removed."""
    if config.changed_layout is not None:
        raise_if_any(reporting_problems(newcomer.machine, domain))
    if newcomer.slot in config.layout.pending_removals:
        check_no_pending_change(config)


def epoch_of(config: DomainConfig, domain: InventoryDomain) -> Epoch:
    """Return the current epoch. Raises `PowerCommandError` if it is unknown or disputed."""
    if domain.epoch is None:
        raise PowerCommandError(
            f"the local agent is not a member of {config.domain_id} and does not know its ledger; "
            "run the command on a member. If none has a ledger, see `esnode power reset --help`"
        )
    members = config.members_of(domain.epoch)
    other_epochs = {
        slot.slot: slot.epoch
        for slot in domain.slots
        if slot.epoch is not None
        and slot.epoch != domain.epoch
        and slot.node_id in members
        and slot.age_seconds is not None
        and slot.age_seconds <= FRESH_SECONDS  # silent nodes may lag behind
    }
    later = [record for record in config.retired if record.epoch > domain.epoch]
    if other_epochs:
        details = ", ".join(
            f"{slot} is in {_epoch_text(epoch)}" for slot, epoch in other_epochs.items()
        )
        raise PowerCommandError(
            f"ledgers differ: the local agent is in {_epoch_text(domain.epoch)}, and {details}; a "
            "membership change is in progress, retry in a few seconds"
        )
    if later:
        raise PowerCommandError(
            f"ledgers differ: the local agent is in {_epoch_text(domain.epoch)}, but an operator "
            f"already ended {_epoch_text(later[-1].epoch)}; run the command on another member"
        )
    return domain.epoch


def _epoch_text(epoch: Epoch) -> str:
    return f"version {epoch.number}.{epoch.rank}"


def _check_retirable(config: DomainConfig, machine: InventoryNode, epoch: Epoch) -> None:
    """Refuse a node that is no member, or that may still draw power."""
    node_id = machine.node_id
    newcomers = {node_id for record in config.closings_of(epoch) for node_id, _ in record.added}
    if node_id in config.retired_nodes:
        raise PowerCommandError(f"{machine.name} ({node_id.short}) is already retired")
    if node_id not in config.members_of(epoch) and node_id not in newcomers:
        raise PowerCommandError(
            f"{machine.name} is not a member of {config.domain_id}", is_usage=True
        )
    if advice := udp_advice([machine], [node_id]):
        raise PowerCommandError(f"a node that draws power cannot be retired: {advice}")
    if machine.is_reporting:
        ago = ""
        if machine.last_contact_seconds is not None and not machine.is_queried:
            ago = f", last seen {machine.last_contact_seconds:.0f} s ago"
        raise PowerCommandError(
            f"{machine.name} is {machine.state}{ago}: it may still draw power, so its allocation "
            "cannot be redistributed; power the node off first"
        )


def _next_retirement(
    config: DomainConfig,
    epoch: Epoch,
    retiring: NodeId,
    newcomer: SlotAssignment | None,
    evidence: str,
) -> RetireCommand:
    """Build a retirement that includes any pending one: only a superset may replace it."""
    added = () if newcomer is None else ((newcomer.machine.node_id, newcomer.slot),)
    if pending := config.closings_of(epoch):
        last = pending[-1]
        rank = last.rank + 1
        members = last.members
        out = (*last.retired, retiring)
        retained = tuple((node_id, slot) for node_id, slot in last.added if node_id != retiring)
    else:
        rank = 0
        members = config.members_of(epoch)
        out = (retiring,)
        retained = ()
    command = RetireCommand(
        domain_id=config.domain_id,
        epoch=epoch,
        rank=rank,
        members=members,
        retired=tuple(node_id for node_id in dict.fromkeys(out) if node_id in members),
        added=(*retained, *added),
        evidence=evidence,
    )
    try:
        check_power_command(command)
    except Malformed as error:
        raise PowerCommandError(str(error)) from None
    return command


def _absent_signers(
    command: RetireCommand, domain: InventoryDomain, machines: Sequence[InventoryNode]
) -> tuple[str, ...]:
    """Describe the required signers that are not reporting."""
    by_id = {node.node_id: node for node in machines}
    absent = []
    for node_id in command.signers:
        machine = by_id.get(node_id)
        slot = domain.slot_of(node_id)
        if machine is not None and machine.is_queried:
            continue
        name = node_id.short if machine is None else machine.name
        # Use the more recent of two signs of life: cluster membership and the slot's power report.
        ages = [
            None if machine is None else machine.last_contact_seconds,
            None if slot is None else slot.age_seconds,
        ]
        report_age_seconds = min((age for age in ages if age is not None), default=None)
        if report_age_seconds is None:
            absent.append(f"{name} (never seen)")
        elif report_age_seconds > SILENT_SECONDS or (
            machine is not None and not machine.is_reporting
        ):
            absent.append(f"{name} ({report_age_seconds:.0f} s ago)")
    return tuple(absent)


def _newcomer_problems(
    config: DomainConfig,
    newcomer: SlotAssignment,
    epoch: Epoch,
    machines: Sequence[InventoryNode],
    leaving: tuple[NodeId, ...],
    creates_slot: bool = False,
) -> list[str]:
    """Return the reasons why the node cannot take the slot.

    The node is checked first, and then the slot. `leaving` are the nodes that the same command
    retires, whose slots count as free. With `creates_slot`, the slot need not exist yet.
    """
    machine = newcomer.machine
    node_id = newcomer.machine.node_id
    racks = tuple(dict.fromkeys(node.rack for node in machines))
    problems = check_rack(machine, config.domain_id, racks)
    retired = config.retired_nodes
    joining = {node_id for record in config.closings_of(epoch) for node_id, _ in record.added}
    if node_id in config.members_of(epoch) or node_id in joining:
        problems.append(f"{machine.name} is already a member of {config.domain_id}")
    elif node_id in retired and (leaving or node_id not in config.released):
        problems.append(
            f"{machine.name} was retired under this identity and needs a new one: run `esnode "
            "cluster leave`, move its identity directory aside and rejoin"
        )
    elif any(slot.is_static and slot.node_id == node_id for slot in config.slots):
        problems.append(f"{machine.name} is counted as a static load; remove that slot first")
    if not machine.is_reporting:
        problems.append(
            udp_advice([machine], [node_id])
            or f"{machine.name} is not reporting ({machine.state}); start its agent first"
        )
    slots = {slot.name: slot for slot in config.slots}
    slot = slots.get(newcomer.slot)
    if slot is None and creates_slot:
        return problems
    if slot is None:
        free = [slot.name for slot in slots.values() if slot.node_id is None and not slot.is_static]
        hint = f"free slots: {', '.join(free)}"
        if not free:
            hint = "add it with `esnode power slot add`"
        problems.append(f"{config.domain_id} has no slot {newcomer.slot}; {hint}")
    elif slot.is_static:
        problems.append(
            f"slot {slot.name} is a static load and cannot trade power; choose another slot"
        )
    elif slot.node_id not in (None, node_id, *leaving, *retired):
        holder = next((node.name for node in machines if node.node_id == slot.node_id), None)
        occupant = holder or (slot.node_id.short if slot.node_id is not None else "somebody")
        advice = udp_advice(machines, [slot.node_id]) or (
            f"if that node is off for good, run `esnode cluster recover {occupant} --powered-off "
            f"--replace-with {machine.name}`"
        )
        if any(node.is_reporting for node in machines if node.node_id == slot.node_id):
            advice = "that node is running, so choose another slot"
        problems.append(f"slot {slot.name} is occupied by {occupant}; {advice}")
    return problems

"""The power step of a recovery: retire a dead node, and give its slot to another.

A dead node keeps its watts in every budget, because it might still be drawing them. Once the
operator confirms that it is off, a signed *retirement* gives its shares to the remaining members,
which must all acknowledge that. The floor of its slot stays reserved, for a replacement.
"""

import math
import time
from collections.abc import Callable, Sequence, Set
from contextlib import suppress
from functools import partial

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.domain_ids import domain_argument, is_rack_domain, rack_domain_id
from cluster.power.ledger.commands import BudgetSet, JoinCommand, RetireCommand, Slot
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.units import PowerDomainId
from esnode.base.clock import monotonic_seconds
from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.placeholders import only_name
from esnode.base.text import watts_text
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.memberships import SlotAssignment, plan_join, plan_retire
from esnode.power.site.changes import occupied_layout
from esnode.power.wiring.ids import is_circuit_domain
from esnode.power.wiring.steps import removal_step
from esnode.sdk.base.context import PowerContext, fetch_context, member_state
from esnode.sdk.base.errors import EsnodeError
from esnode.sdk.base.plan import Run
from esnode.sdk.base.progress import POLL_SECONDS
from esnode.sdk.base.rollout import MemberGoal
from esnode.sdk.base.session import Session
from esnode.sdk.base.text import reserved_floor_hint
from esnode.sdk.power.bounds import Kind
from esnode.sdk.power.circuits import apply_steps, check_bounds, removal_command, steps_for_layout

_CONFIRM_SECONDS = 15.0


@dataclass(frozen=True, slots=True, kw_only=True)
class PowerRecovery:
    """The recovery of a dead node's watts in one power domain."""

    domain_id: PowerDomainId
    node_id: NodeId
    replacement: SlotAssignment | None
    off: Set[NodeId]
    """All nodes that are confirmed to be powered off."""
    line: str
    """The description of the step in the preview."""
    error: str = ""
    """Why the step cannot be applied at present."""
    misfit: str = ""
    """Why the replacement does not get the slot."""


def plan_power_recovery(
    session: Session,
    context: PowerContext,
    node_id: NodeId,
    replacement: InventoryNode | None,
    *,
    off: Set[NodeId],
) -> list[PowerRecovery]:
    """Plan the step for each domain in which the node has a slot.

    Raises:
        PowerCommandError: the replacement cannot take the slot.
    """
    steps = []
    for domain_id, config in context.removed_configs.items():
        if node_id in config.holders and not is_circuit_domain(domain_id):
            session.note(
                f"the node keeps its shares of {domain_id}, whose budget is removed. Once a "
                f"budget is set again, run `esnode cluster recover {node_id.short} --powered-off`"
            )
    for domain_id, config in context.domain_configs.items():
        slot = next((slot for slot in config.slots if slot.node_id == node_id), None)
        if slot is None and not _is_closing(session, context, config, node_id):
            continue
        if slot is not None and slot.is_static:
            line = (
                f"slot {slot.name} of {domain_id} is a static load; see `esnode power slot remove`"
            )
            session.note(line)
            continue
        assignment = None
        line = f"finish the retirement in {domain_id}"
        misfit = _why_too_large(replacement, slot, domain_id) if slot and replacement else ""
        is_circuit = is_circuit_domain(domain_id)
        if is_circuit:
            misfit = ""  # the rack's step reports it
        if slot is not None and is_circuit:
            line = _circuit_line(config, slot, off)
        elif slot is not None and replacement is not None and not misfit:
            assignment = SlotAssignment(machine=replacement, slot=slot.name)
            new = f"{replacement.name} ({replacement.node_id.short})"
            line = f"give slot {slot.name} of {domain_id} to {new}"
        elif slot is not None:
            verb = "already retired from" if _is_retired(config, node_id) else "retire from"
            line = (
                f"{verb} {domain_id}; {reserved_floor_hint(domain_id, slot.name, slot.floor_watts)}"
            )
            if replacement is None and not _is_retired(config, node_id):
                line += _successor_advice(context, config)
        step = partial(PowerRecovery, domain_id=domain_id, node_id=node_id, off=off)
        error = ""
        # A failed retirement is only noted in the preview. A replacement that cannot join is an
        # error.
        try:
            _next_command(session, context, step(replacement=None, line=""), "")
        except PowerCommandError as refused:
            error = "; ".join(refused.lines)
            line += f". NOT possible now: {error}"
        else:
            _next_command(session, context, step(replacement=assignment, line=""), "")
        if misfit:
            line += f". {misfit}"
        steps.append(step(replacement=assignment, line=line, error=error, misfit=misfit))
    return steps


def _successor_advice(context: PowerContext, config: DomainConfig) -> str:
    """Name the rack's running nodes without a slot, which may be meant to take the vacant one."""
    waiting = [
        node.name
        for node in context.machines
        if node.is_reporting
        and rack_domain_id(node.rack) == config.domain_id
        and not config.has_slot(node.node_id)
    ]
    if not waiting:
        return ""
    return (
        f". Without a slot: {shortened_list(waiting)}. To give this one to such a node, add "
        f"`--replace-with {only_name(waiting, 'NODE')}`"
    )


def _circuit_line(config: DomainConfig, slot: Slot, off: Set[NodeId]) -> str:
    """Describe the step for a phase or bank.

    A replacement does not inherit the dead node's circuits: it joins those that list its name.
    """
    if _is_deserted(config, off):
        return f"remove the budget of {config.domain_id}, which has no other node"
    return f"retire from {config.domain_id}, which keeps the floor of {slot.name} reserved"


def _is_deserted(config: DomainConfig, off: Set[NodeId]) -> bool:
    """Whether no member is left to take the shares."""
    return bool(config.holders) and set(config.holders) <= off


def _why_too_large(node: InventoryNode, slot: Slot, domain_id: PowerDomainId) -> str:
    floor_watts = math.ceil(node.lowest_watts or 0)
    if floor_watts <= slot.floor_watts:
        return ""
    remedy = f"`esnode power join {node.name} --slot {slot.name} --floor {floor_watts}`"
    advice = "join it to its rack with that floor"
    if is_rack_domain(domain_id):
        advice = f"run {remedy} in that rack"
    return (
        f"{node.name} needs a floor of {watts_text(floor_watts)}, so it cannot take slot "
        f"{slot.name} of {domain_id} with {watts_text(slot.floor_watts)}. After the recovery, "
        f"{advice}"
    )


def recover_power(
    run: Run, steps: Sequence[PowerRecovery], evidence: str, seconds: float
) -> list[str]:
    """Apply the steps and wait for the acknowledgements; return an error for each failed step."""
    session = run.session

    def apply(step: PowerRecovery) -> None:
        context = fetch_context(session)
        if command := _next_command(session, context, step, evidence):
            run.append_power(f"power {command}", command, context, is_last=False)

    def check(step: PowerRecovery) -> None:
        context = fetch_context(session)
        config = context.domain_configs.get(step.domain_id)
        if config is None:
            return
        state = member_state(session, context, config)
        if state.epoch is None or step.node_id in config.members_of(state.epoch):
            absent = ", ".join(state.absent) or "the remaining nodes"
            raise PowerCommandError(f"{step.domain_id} waits for an acknowledgement from {absent}")

    # Retire every node before waiting: a dead node cannot acknowledge another's retirement.
    errors = [_retry(partial(apply, step), 0.0 if step.error else seconds) for step in steps]
    errors = [
        error or _retry(partial(check, step), seconds)
        for step, error in zip(steps, errors, strict=True)
    ]
    if not any(errors):
        errors = [_admit_to_circuits(run, step) for step in steps]
    return list(dict.fromkeys(filter(None, [*errors, *(step.misfit for step in steps)])))


def wait_for_replacements(run: Run, steps: Sequence[PowerRecovery]) -> None:
    """Give each replacement time to confirm its cap; until then, its rack is not enforced."""
    goals = [
        MemberGoal(
            step.domain_id, str(step.replacement.machine.node_id), step.replacement.machine.name
        )
        for step in steps
        if step.replacement is not None and is_rack_domain(step.domain_id)
    ]
    # The recovery is complete either way, and the status names a node that lacks its cap.
    with suppress(EsnodeError):
        run.wait_for(*goals, failure="{}", seconds=min(run.step_timeout_seconds, _CONFIRM_SECONDS))


def _admit_to_circuits(run: Run, step: PowerRecovery) -> str:
    """Add the replacement in a rack to its phases and banks; return why it stays parked."""
    if step.replacement is None or not is_rack_domain(step.domain_id):
        return ""
    context = fetch_context(run.session)
    config = context.domain_configs[step.domain_id]
    try:
        apply_steps(run, steps_for_layout(run.session, context, config, occupied_layout(config)))
    except (PowerCommandError, EsnodeError) as error:
        return f"{step.replacement.machine.name} is parked: {error}"
    return ""


def _retry(action: Callable[[], None], seconds: float) -> str:
    """Repeat an action until it succeeds; return its last error, or "" on success."""
    deadline = monotonic_seconds() + seconds
    while True:
        try:
            action()
        except PowerCommandError as refused:
            if monotonic_seconds() >= deadline:
                return "; ".join(refused.lines)
            time.sleep(POLL_SECONDS)
        else:
            return ""


def _is_retired(config: DomainConfig, node_id: NodeId) -> bool:
    return node_id in config.retired_nodes


def _is_closing(
    session: Session, context: PowerContext, config: DomainConfig, node_id: NodeId
) -> bool:
    """Return whether the node's retirement is signed but not acknowledged yet."""
    if not _is_retired(config, node_id):
        return False
    try:
        epoch = member_state(session, context, config).epoch
    except PowerCommandError:
        return False
    return epoch is not None and node_id in config.members_of(epoch)


def _next_command(
    session: Session, context: PowerContext, step: PowerRecovery, evidence: str
) -> RetireCommand | JoinCommand | BudgetSet | None:
    """Return the record that the step still needs. Raises `PowerCommandError`."""
    config = context.domain_configs.get(step.domain_id)
    replacement = step.replacement
    if config is None:  # the step of another node has removed this circuit
        return None
    if is_circuit_domain(config.domain_id) and _is_deserted(config, step.off):
        # A freeze follows the rack to the circuit's next domain, but a cut or a limit would not.
        removal = removal_step(config.domain_id, step.line)
        check_bounds(session, context, removal, lifts=(Kind.LIMIT, Kind.CUT))
        return removal_command(context, config)
    if replacement is not None and not config.has_slot(step.node_id):
        replacement = None  # another run has given the slot away
    if _is_retired(config, step.node_id) and replacement is None:
        return None
    if _is_deserted(config, step.off):
        name = domain_argument(config.domain_id)
        nodes = config.holders
        dead = " ".join(
            f"--powered-off {context.names.get(node_id, node_id.short)}" for node_id in nodes
        )
        raise PowerCommandError(
            f"no node of {config.domain_id} is left to take its watts. Once a new node has joined "
            f"the cluster there, run `esnode power reset {name} {dead}`"
        )
    state = member_state(session, context, config)
    if replacement is not None and _is_retired(config, step.node_id):
        return plan_join(config, replacement, domain=state, machines=context.machines)
    # The status omits a node whose name was released.
    unlisted = InventoryNode(node_id=step.node_id, name=step.node_id.short, rack="", state="failed")
    return plan_retire(
        config,
        next((node for node in context.machines if node.node_id == step.node_id), unlisted),
        evidence=evidence,
        newcomer=replacement,
        domain=state,
        machines=context.machines,
        is_insisting=bool(step.off - {step.node_id}),
    ).command

"""Proposes a rack's floors and budget from node reports, with a reason for each figure.

This is `esnode power create --propose`. Names with `rest` mean the node's non-GPU power. The
*queried* node is the one whose agent the command talks to, and the only one whose devices are known
in detail.

Estimates err high: a high floor costs performance, but a low floor can breach the budget.
"""

import math
from collections.abc import Sequence

from cluster.base.members import CURRENT_MEMBER_STATES
from cluster.base.structs import dataclass
from cluster.power.domain_ids import rack_domain_id
from esnode.base.inputs.ranges import choices_text
from esnode.model.documents.power import NodePowerStatus
from esnode.model.readings.limits import round_up
from esnode.model.totals import sum_if_complete
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.floor_advice import round_up_to_step
from esnode.power.budgets.genesis_file import MARGIN_PPM_DEFAULT, RackSpec, SlotSpec
from esnode.power.budgets.inventory import InventoryNode, find, integer_of

REST_RATIO = 1.25
"""Assumed ratio of full-load to current non-GPU draw (fans, CPUs, memory)."""
REST_WATTS_MIN = 300
"""Assumed draw of two CPUs and the fans under load."""
LOWEST_LIMIT_RATIO = 0.3
"""Assumed ratio of a GPU's minimum to maximum limit (H100: 200 of 700 W)."""
ALIKE_RATIO = 1.1
"""Nodes with the same GPUs count as alike up to this ratio of non-GPU draw."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalPowerBounds:
    """Power bounds of the queried node."""

    lowest_watts: int | None
    """Lowest enforceable cap."""
    highest_watts: int | None
    """Maximum draw."""
    gpu_minimum_watts: int | None
    """Sum of the GPUs' minimum limits."""
    gpu_maximum_watts: int | None
    gpu_count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ProposedSlot:
    """A proposed slot and the reason for its floor."""

    slot: SlotSpec
    machine: InventoryNode
    maximum_watts: int | None
    """The node's draw with all limits at maximum."""
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RackProposal:
    """A proposed rack specification."""

    spec: RackSpec
    slots: tuple[ProposedSlot, ...]
    budget_reason: str


def read_local_bounds(power: NodePowerStatus | None) -> LocalPowerBounds:
    """Parse the queried node's power bounds from its power document."""
    devices = [device for device in find(power, "devices") or () if find(device, "kind") == "gpu"]
    lowest = [integer_of(device, "minimum_watts") for device in devices]
    highest = [integer_of(device, "maximum_watts") for device in devices]
    return LocalPowerBounds(
        lowest_watts=integer_of(power, "cap", "floor_parts", "floor_watts")
        or integer_of(power, "cap", "lowest_watts"),
        highest_watts=integer_of(power, "cap", "highest_watts"),
        gpu_minimum_watts=sum_if_complete(lowest),
        gpu_maximum_watts=sum_if_complete(highest),
        gpu_count=len(devices),
    )


def propose(
    rack: str,
    machines: Sequence[InventoryNode],
    own: LocalPowerBounds,
    *,
    budget_watts: int | None = None,
) -> RackProposal:
    """Propose one slot per node of the rack, in name order.

    Raises:
        PowerCommandError: the rack has no node.
    """
    members = sorted(
        (node for node in machines if node.rack == rack and node.state in CURRENT_MEMBER_STATES),
        key=lambda node: node.name,
    )
    if not members:
        racks = sorted({node.rack for node in machines if node.state in CURRENT_MEMBER_STATES})
        choices = choices_text(racks)
        raise PowerCommandError(
            f"no node is in rack {rack}; racks with nodes are {choices}", is_usage=True
        )
    slots = tuple(
        _propose_slot(number, machine, machines, own) for number, machine in enumerate(members, 1)
    )
    budget, reason = _budget(slots, budget_watts)
    spec = RackSpec(
        domain_id=rack_domain_id(rack),
        budget_watts=budget,
        margin_ppm=MARGIN_PPM_DEFAULT,
        slots=tuple(slot.slot for slot in slots),
    )
    return RackProposal(spec=spec, slots=slots, budget_reason=reason)


def _propose_slot(
    number: int, machine: InventoryNode, machines: Sequence[InventoryNode], own: LocalPowerBounds
) -> ProposedSlot:
    """Propose a node's slot. `own` are the power bounds of the node that was queried."""
    queried = next((node for node in machines if node.is_queried), None)

    # A node with the same GPU count and limits is assumed to have the queried node's GPUs.
    is_alike = (
        queried is not None
        and own.gpu_count > 0
        and (machine.gpu_count, machine.gpu_limit_watts)
        == (queried.gpu_count, queried.gpu_limit_watts)
    )

    # The node's maximum draw is the reported one, or else an estimate from its GPUs' limits.
    rest = _rest_watts(machine)
    highest = round_up(machine.gpu_limit_watts)
    if (machine.is_queried or is_alike) and own.gpu_maximum_watts is not None:
        highest = own.gpu_maximum_watts
    maximum = None if highest is None else round_up_to_step(rest + highest)
    reported_watts = own.highest_watts if machine.is_queried else round_up(machine.highest_watts)
    if reported_watts is not None:
        maximum = reported_watts
    floor, reason = _floor(
        machine, own, asked=queried, rest=rest, is_alike=is_alike, highest=highest
    )
    slot = SlotSpec(name=f"u{number:02}", node=machine.name, floor_watts=floor)
    return ProposedSlot(slot=slot, machine=machine, maximum_watts=maximum, reason=reason)


def _floor(
    machine: InventoryNode,
    own: LocalPowerBounds,
    *,
    asked: InventoryNode | None,
    rest: int,
    is_alike: bool,
    highest: int | None,
) -> tuple[int, str]:
    """Return a proposed floor and the reason for it.

    `asked` is the queried node, and `is_alike` says that `machine` has the same GPUs. `rest` is the
    estimated non-GPU load in watts, and `highest` the GPUs' total maximum limit.
    """
    reported_watts = own.lowest_watts if machine.is_queried else machine.lowest_watts
    if reported_watts is not None:
        reason = "reported by the node: minimum device limits plus uncapped load"
        return round_up_to_step(reported_watts), reason

    # The node reports no floor. Use the best evidence that there is.
    if is_alike and own.lowest_watts is not None and asked is not None:
        node_watts = _non_gpu_watts(machine)
        queried_watts = _non_gpu_watts(asked)
        if (
            node_watts is not None
            and queried_watts is not None
            and node_watts <= queried_watts * ALIKE_RATIO
        ):
            reason = f"copied from {asked.name}, which has the same GPUs"
            return round_up_to_step(own.lowest_watts), reason
    gpu_minimum_watts = own.gpu_minimum_watts if machine.is_queried or is_alike else None
    rest_text = f"{rest} W non-GPU load (estimate)"
    if gpu_minimum_watts is not None:
        source = "from the queried node, which has the same GPUs"
        if machine.is_queried:
            source = "reported by the node"
        return round_up_to_step(
            rest + gpu_minimum_watts
        ), f"GPUs at {gpu_minimum_watts} W ({source}), {rest_text}"
    if highest is not None:
        guessed = math.ceil(highest * LOWEST_LIMIT_RATIO)
        return round_up_to_step(rest + guessed), f"GPUs at {guessed} W (estimate), {rest_text}"
    if machine.draw_watts is not None:
        reason = f"draws {machine.draw_watts:.0f} W now; no GPUs reported (estimate)"
        return round_up_to_step(rest), reason
    return REST_WATTS_MIN, "no data; measure this node"


def _rest_watts(machine: InventoryNode) -> int:
    """Estimate the maximum non-GPU draw."""
    present_watts = _non_gpu_watts(machine)
    return (
        REST_WATTS_MIN
        if present_watts is None
        else max(REST_WATTS_MIN, math.ceil(present_watts * REST_RATIO))
    )


def _non_gpu_watts(machine: InventoryNode) -> float | None:
    """Return the current non-GPU draw."""
    if machine.draw_watts is None:
        return None
    return machine.draw_watts - (machine.gpu_draw_watts or 0.0)


def _budget(slots: Sequence[ProposedSlot], given: int | None) -> tuple[int, str]:
    """Return the budget to propose, and the reason for it."""
    if given is not None:
        return given, "as given"
    floors = sum(slot.slot.floor_watts for slot in slots)
    highest = [slot.maximum_watts for slot in slots]
    total = sum_if_complete(highest)
    if total is None:
        reason = "placeholder (twice the floors); set it to the rack's feed capacity"
        return round_up_to_step(floors * 2), reason
    return round_up_to_step(total), "combined maximum draw; lower it to the rack's feed capacity"

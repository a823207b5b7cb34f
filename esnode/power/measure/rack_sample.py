"""Collects what a node needs to derive its draw from the rack's meter. No I/O.

A node without a power meter of its own knows only its GPUs' draw and its *reserve*: the most that
its other parts, such as fans, can draw. If the rack has a meter, `rack_share` divides that reading
among the nodes.

Everything comes from fields that every release gossips, so older peers count like any other.
"""

from collections.abc import Collection, Iterable, Mapping

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.domain_ids import is_rack_domain
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.meter import AGE_SECONDS_MAX, MeterState
from esnode.base.inputs.errors import shortened_list
from esnode.model.readings.snapshot import NodePower
from esnode.power.measure.external_meters.rack_total import RackNode, RackTotal
from esnode.power.measure.uncapped_bound import EFFICIENCY

_STATIC_RATIO_MAX = 0.025
"""Static loads are subtracted from the meter up to this part of the budget. Whatever they leave
unused goes to the nodes, and the margin must cover it until the meter shows that it is needed.
The rest of the margin covers the tolerance of feedback."""
_RESERVE_RATIO_MIN = 0.05
"""A module's limit can hold a node's maximum below that of its GPUs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RackMember:
    """A node behind the rack's meter. Watts are at the inlet, except for the GPUs'."""

    gpu_watts: float
    gpu_maximum_watts: float
    reserve_watts: float
    """The most that the node draws besides its GPUs."""
    metered_watts: float | None
    """None unless the node follows its own meter."""
    age_seconds: float

    def draw_watts(self, reserve_ratio: float = 1.0) -> float:
        """Return the node's draw if it uses this part of its reserve."""
        return EFFICIENCY.wall_watts(self.gpu_watts) + reserve_ratio * self.reserve_watts


@dataclass(frozen=True, slots=True, kw_only=True)
class RackSample:
    """The rack's meter and nodes at one tick."""

    own_id: NodeId
    members: Mapping[NodeId, RackMember]
    """Empty while a node's report is missing."""
    reading: NodePower | None
    """The sum of the feeds, less the static loads; None unless every feed has a value."""
    problem: str = ""
    """Completes "the rack meter ..."; empty unless the sample is known to be unusable."""
    is_implausible: bool = False
    """The meter answers, but disagrees with the draws that the nodes report."""


def sample_rack(
    total: RackTotal | None,
    nodes: Mapping[NodeId, RackNode],
    own_id: NodeId,
    configs: Collection[DomainConfig],
    racks: Mapping[NodeId, str],
) -> RackSample | None:
    """Return the sample, or None if the rack has no meter.

    `configs` are this node's domains. `racks` has each node's rack, unless all domains are racks.
    """
    if total is None or total.state is MeterState.DISABLED:
        return None
    members = {
        node_id: member for node_id, node in nodes.items() if (member := _member(node)) is not None
    }
    capped = _capped_slots(configs, own_id, racks)
    # The meter can be divided only if every capped node behind it has reported.
    missing = [
        nodes[node_id].name if node_id in nodes else capped.get(node_id, "this node")
        for node_id in {own_id, *capped} - members.keys()
    ]
    problem = ""
    if total.state is not MeterState.OK:
        problem = f"cannot be used: {total.reason}"
    elif missing:
        names = shortened_list(sorted(missing), 1, is_literal=True)
        problem = f"cannot be divided while the GPU draw of {names} is unknown"
    static_watts = _static_watts(configs, capped.keys(), members.keys())
    return RackSample(
        own_id=own_id,
        members={} if missing else members,
        reading=_reading(total, static_watts),
        problem=problem,
        is_implausible=total.state in (MeterState.IMPLAUSIBLE, MeterState.FROZEN),
    )


def _capped_slots(
    configs: Collection[DomainConfig], own_id: NodeId, racks: Mapping[NodeId, str]
) -> dict[NodeId, str]:
    """Return the slot's name for each node of this rack that a budget caps."""
    return {
        slot.node_id: slot.name
        for config in configs
        for slot in config.slots
        if slot.node_id is not None
        and not slot.is_static
        and slot.node_id not in config.retired_nodes
        and (is_rack_domain(config.domain_id) or racks.get(slot.node_id) == racks.get(own_id))
    }


def _member(node: RackNode) -> RackMember | None:
    """Describe a node from its gossip; None if that is incomplete or too old."""
    state = node.state
    gpu_watts = state.gpu_draw_watts
    maximum_watts = state.gpu_limit_watts
    if not (state.gpu_count or gpu_watts):  # only its CPUs are capped
        gpu_watts = 0.0
        maximum_watts = 0.0
    highest_watts = state.power_highest_watts
    if gpu_watts is None or maximum_watts is None or not highest_watts:
        return None
    if node.age_seconds > AGE_SECONDS_MAX:
        return None
    reserve_watts = highest_watts - EFFICIENCY.wall_watts(maximum_watts)
    return RackMember(
        gpu_watts=gpu_watts,
        gpu_maximum_watts=maximum_watts,
        reserve_watts=max(reserve_watts, _RESERVE_RATIO_MIN * highest_watts),
        metered_watts=None if state.is_power_draw_estimated else state.power_draw_watts,
        age_seconds=node.age_seconds,
    )


def _static_watts(
    configs: Collection[DomainConfig], capped: Iterable[NodeId], members: Collection[NodeId]
) -> float:
    """Return the part of the meter's reading that the budget has already charged."""
    rack = next((config for config in configs if is_rack_domain(config.domain_id)), None)
    if rack is None:
        return 0.0
    capped = set(capped)
    if any(not capped <= {slot.node_id for slot in config.slots} for config in configs):
        return 0.0  # on a phase or bank, the watts that another phase leaves unused do not help
    declared_watts = sum(
        slot.floor_watts for slot in rack.slots if slot.is_static and slot.node_id not in members
    )
    return min(declared_watts, _STATIC_RATIO_MAX * rack.budget_watts)


def _reading(total: RackTotal, static_watts: float) -> NodePower | None:
    """Sum the feeds as read. `RackTotal.watts` is a lower bound, and would bias the fit."""
    if any(meter.watts is None for meter in total.meters):
        return None
    return NodePower(
        power_watts=max(0.0, sum(meter.watts or 0.0 for meter in total.meters) - static_watts),
        source=f"{' + '.join(meter.id for meter in total.meters)} - {static_watts:.0f} W",
        is_estimated=False,
        age_seconds=max(meter.age_seconds or 0.0 for meter in total.meters),
    )

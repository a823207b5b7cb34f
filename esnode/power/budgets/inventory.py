"""Parses nodes and slots from an agent's status documents.

Optional fields that another agent version omits become None.

The `esnode power` commands plan their changes from these records. A *power domain* is a rack, row
or feed with a budget; the document calls it a `currency`.
"""

from collections.abc import Mapping, Sequence
from typing import Any, TypedDict

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.members import PRESUMED_UP_STATES
from cluster.base.structs import dataclass
from cluster.power.units import Epoch, PowerDomainId
from cluster.status.model import ADJUSTED
from esnode.model.documents.cluster import MemberStatus
from esnode.model.documents.power import SlotStatus
from esnode.model.documents.rack_power import PowerDocument
from esnode.model.feedback import RACK_METER, UNCONFIRMED

Document = Mapping[str, Any]


class _NodeList(TypedDict):
    """The part of a cluster's status that lists its nodes."""

    nodes: list[MemberStatus]


@dataclass(frozen=True, slots=True, kw_only=True)
class InventoryNode:
    """A cluster node as seen by the queried agent."""

    node_id: NodeId
    name: str
    rack: str
    state: str
    last_contact_seconds: float | None = None
    is_queried: bool = False
    """Whether this is the node whose agent was queried."""
    draw_watts: float | None = None
    is_draw_estimated: bool = False
    gpu_draw_watts: float | None = None
    gpu_limit_watts: float | None = None
    """Sum of the GPUs' maximum power limits."""
    gpu_count: int | None = None
    lowest_watts: float | None = None
    """Lowest enforceable cap, as reported by the node."""
    highest_watts: float | None = None
    """Maximum draw, as reported by the node."""
    version: str | None = None
    is_udp_blocked: bool = False
    """The node was declared failed, but answers on TCP, so it is running."""
    draw_source: str = ""

    @property
    def has_meter(self) -> bool:
        """Whether the node's own meter or its rack's covers the node."""
        is_own = self.draw_watts is not None and not self.is_draw_estimated
        return is_own or self.draw_source in (RACK_METER, UNCONFIRMED, ADJUSTED)

    @property
    def is_reporting(self) -> bool:
        """Whether the node reported recently."""
        return self.state in PRESUMED_UP_STATES


@dataclass(frozen=True, slots=True, kw_only=True)
class InventorySlot:
    """One slot of the power document."""

    slot: str
    node_id: NodeId | None
    state: str
    floor_watts: int | None = None
    """The power that is always reserved for the slot."""
    share_watts: int | None = None
    """The floor plus the node's part of the domain's shared power."""
    cap_watts: int | None = None
    """The cap that the node enforces now."""
    minimum_watts: int | None = None
    """Lowest cap at which the node's jobs can run, including the floor."""
    priority: int | None = None
    version: int | None = None
    """The sequence number of the last budget that the node has applied."""
    epoch: Epoch | None = None
    """The generation of the node's ledger; each retirement of a member starts a new one."""
    age_seconds: float | None = None
    """The age of the node's last ledger report."""
    is_behind: bool = False
    """The node has not applied the present budget yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InventoryDomain:
    """One power domain of the power document."""

    domain_id: PowerDomainId
    epoch: Epoch | None
    version: int | None
    slots: tuple[InventorySlot, ...]
    absent: tuple[str, ...] = ()
    """Nodes whose closing statement a pending retirement still needs."""
    reporting_nodes: frozenset[NodeId] = frozenset()
    """The nodes whose power report is fresh, including those that have no slot yet."""

    def slot_of(self, node_id: NodeId) -> InventorySlot | None:
        """Return the node's slot, if any."""
        return next((slot for slot in self.slots if slot.node_id == node_id), None)


def read_machines(cluster: _NodeList) -> tuple[InventoryNode, ...]:
    """Parse the nodes of a cluster document.

    Raises:
        KeyError, TypeError, AttributeError, Malformed: the document is incompatible.
    """
    return tuple(
        InventoryNode(
            node_id=NodeId.parse(str(node["id"])),
            name=str(node["name"]),
            rack=str(node["rack"]),
            state=str(node["state"]),
            last_contact_seconds=number_of(node, "last_heard_seconds"),
            is_queried=node.get("is_asked") is True,
            draw_watts=number_of(node, "power", "draw_watts", "value"),
            is_draw_estimated=find(node, "power", "draw_watts", "estimated") is True,
            draw_source=str(find(node, "power", "draw_watts", "source") or ""),
            gpu_draw_watts=number_of(node, "gpus", "draw_watts", "value"),
            gpu_limit_watts=number_of(node, "gpus", "limit_watts", "value"),
            gpu_count=integer_of(node, "gpus", "total"),
            lowest_watts=number_of(node, "power", "lowest_watts", "value"),
            highest_watts=number_of(node, "power", "highest_watts", "value"),
            version=str(node["version"]) if node.get("version") else None,
            is_udp_blocked=node.get("is_udp_blocked") is True,
        )
        for node in cluster["nodes"]
    )


def read_domains(power: PowerDocument) -> tuple[InventoryDomain, ...]:
    """Parse the power domains of a power document.

    Raises:
        KeyError, TypeError, AttributeError: the document is incompatible.
    """
    return tuple(
        InventoryDomain(
            domain_id=PowerDomainId(str(domain["currency"])),
            epoch=_read_epoch(domain.get("epoch")),
            version=integer_of(domain, "version"),
            slots=tuple(_read_slot(slot) for slot in domain["slots"]),
            absent=tuple(str(name) for name in find(domain, "closing", "absent") or ()),
            reporting_nodes=frozenset(map(NodeId.parse, domain["layout_support"])),
        )
        for domain in power["currencies"]
    )


def find_domain(
    domains: Sequence[InventoryDomain], domain_id: PowerDomainId
) -> InventoryDomain | None:
    """Return the power domain with this name, if any."""
    return next((domain for domain in domains if domain.domain_id == domain_id), None)


def _read_slot(document: SlotStatus) -> InventorySlot:
    return InventorySlot(
        slot=str(document["slot"]),
        node_id=_read_node_id(document.get("node_id")),
        state=str(document["state"]),
        floor_watts=integer_of(document, "floor_watts"),
        share_watts=integer_of(document, "share_watts"),
        cap_watts=integer_of(document, "cap_watts"),
        minimum_watts=integer_of(document, "minimum_watts"),
        priority=integer_of(document, "priority"),
        version=integer_of(document, "version"),
        epoch=_read_epoch(document.get("epoch")),
        age_seconds=number_of(document, "age_seconds"),
        is_behind=document.get("is_behind") is True,
    )


def find(document: object, *path: str) -> Any:
    """Return the nested value at `path`, or None."""
    for name in path:
        if not isinstance(document, Mapping):
            return None
        document = document.get(name)
    return document


def number_of(document: object, *path: str) -> float | None:
    """Return the nested number at `path`, or None."""
    value = find(document, *path)
    if isinstance(value, bool) or not isinstance(value, int | float):
        return None
    return float(value)


def integer_of(document: object, *path: str) -> int | None:
    """Return the nested integer at `path`, or None."""
    value = find(document, *path)
    return value if isinstance(value, int) and not isinstance(value, bool) else None


def _read_epoch(value: object) -> Epoch | None:
    match value:
        case [int() as number, int() as rank]:
            return Epoch(number, rank)
        case _:
            return None


def _read_node_id(value: object) -> NodeId | None:
    try:
        return NodeId.parse(value) if isinstance(value, str) else None
    except Malformed:
        return None

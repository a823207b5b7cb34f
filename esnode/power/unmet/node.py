"""Checks a node against the conditions of the guarantee. This needs no budget.

The *guarantee* is that a rack's power caps stay within its budget. It depends on things that only
the node itself can check, such as whether its GPUs accept limits. The power controller collects
them in a `NodeEvidence`, and gossips the kinds of the resulting findings to the rack.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from cluster.base.structs import dataclass
from cluster.status.unmet import UnmetKind
from esnode.base.text import watts_text
from esnode.power.unmet.kinds import TRAITS, Effect


class Finding(NamedTuple):
    """One reason why a node does not meet a condition."""

    kind: UnmetKind
    detail: str = ""
    """Only the node itself knows this; gossip carries the kind."""


class OutdatedFloor(NamedTuple):
    """A slot's floor that has no room for the node's whole default reserve."""

    needed_watts: int
    is_for_cpus: bool
    """Whether CPUs without a power limit are among the loads that it leaves out."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeEvidence:
    """The inputs of `check_node`. An empty text means that nothing is wrong."""

    rack: str = ""
    contested: str = ""
    """Set if another machine uses this node's key."""
    is_observing: bool = False
    """The node is in shadow mode, and writes no limits by design."""
    is_diskless: bool = False
    """The state directory does not survive a reboot."""
    static_reason: str = ""
    """Why the node writes no power limits."""
    overridden: str = ""
    """Set if another program keeps raising the GPUs' limits above the node's cap."""
    keeps_watts_for_raises: bool = False
    """Another program keeps raising the GPUs' limits, and the node's cap covers those raises."""
    unbounded_gpus: Sequence[str] = ()
    """One text for each GPU whose draw cannot be limited."""
    lost_gpus: Sequence[str] = ()
    persistence_warnings: Sequence[str] = ()
    ledger_error: str = ""
    budget_racks: Sequence[str] = ()
    """The setting `power_budget_racks`."""
    marker_problem: str = ""
    """Why the agent cannot keep the marker that recalls a budget after the node's state is lost."""
    meter_problem: str = ""
    unconfirmed_watts: int | None = None
    """What the node's meter suggests, while neither the reserve nor recent load explains it."""
    outdated_floor: OutdatedFloor | None = None
    clock_offset: str = ""
    failed_supplies: str = ""
    """Set if more power supplies have failed than the rack's wiring allows."""
    pdu_conflicts: Sequence[str] = ()
    """The stated ratings and phases that a PDU contradicts."""


def check_node(node: NodeEvidence) -> Iterator[Finding]:
    """Yield the findings, the most fundamental first."""
    if node.contested:
        yield Finding(UnmetKind.KEY_CONTESTED, node.contested)
    static_reason = "" if node.is_observing else node.static_reason  # shadow mode is no fault
    if node.is_diskless:
        yield Finding(UnmetKind.DISKLESS, static_reason)
    elif static_reason:
        yield Finding(UnmetKind.CANNOT_ENFORCE, static_reason)
    if node.overridden:
        yield Finding(UnmetKind.LIMITS_OVERRIDDEN, node.overridden)
    if node.keeps_watts_for_raises:
        yield Finding(UnmetKind.LIMITS_CONTESTED)
    yield from (Finding(UnmetKind.GPU_UNBOUNDED, detail) for detail in node.unbounded_gpus)
    yield from (Finding(UnmetKind.PERSISTENCE_OFF, detail) for detail in node.persistence_warnings)
    if node.ledger_error:
        yield Finding(UnmetKind.LEDGER_UNUSABLE, node.ledger_error)
    if node.failed_supplies:
        yield Finding(UnmetKind.SUPPLIES_FAILED, node.failed_supplies)
    yield from (Finding(UnmetKind.PDU_MISMATCH, detail) for detail in node.pdu_conflicts)

    # These two findings apply only if the setting `budget_racks` does not list the node's rack.
    if node.rack not in node.budget_racks:
        if node.marker_problem and not (node.is_diskless or static_reason):
            yield Finding(UnmetKind.FORGETS_BUDGET, node.marker_problem)
        if node.budget_racks and node.rack:
            yield Finding(
                UnmetKind.BUDGET_RACKS_MISMATCH, f"it names {', '.join(node.budget_racks)}"
            )
    yield from (Finding(UnmetKind.GPU_LOST, gpu) for gpu in node.lost_gpus)
    if node.clock_offset:
        yield Finding(UnmetKind.CLOCK_OFFSET, node.clock_offset)
    if node.meter_problem:
        yield Finding(UnmetKind.NODE_METER, node.meter_problem)
    if outdated := node.outdated_floor:
        kind = UnmetKind.CPUS_UNCAPPED if outdated.is_for_cpus else UnmetKind.FLOOR_OUTDATED
        yield Finding(kind, f"it needs a floor of {watts_text(outdated.needed_watts)}")
    if node.unconfirmed_watts is not None:
        detail = f"the meter suggests about {watts_text(node.unconfirmed_watts)} for the whole node"
        yield Finding(UnmetKind.RESERVE_TOO_LOW, detail)


def first_fault(findings: Iterable[Finding]) -> str:
    """Return why a node's draw is not reliably capped; empty if its cap holds."""
    effects = (Effect.BLOCKS_WORK, Effect.VOIDS_GUARANTEE)
    faults = (finding for finding in findings if TRAITS[finding.kind].effect in effects)
    return next((str(finding.detail) for finding in faults), "")

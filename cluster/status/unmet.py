"""The conditions of the power guarantee that can be unmet, and their form in gossip.

The *guarantee* is that a rack's power caps stay within its budget. It has conditions, such as that
every agent can set its GPUs' limits. Each node gossips to its rack which of them it does not meet,
and the rack's *summary* tells the rest of the cluster. `esnode.power.unmet.kinds` describes each
kind.
"""

from enum import StrEnum
from typing import TYPE_CHECKING

from cluster.base.structs import dataclass

if TYPE_CHECKING:
    from cluster.base.codec import Value

_SUMMARIES_MAX = 4
_NAMES_MAX = 3
_NAME_CHARACTERS_MAX = 63
_NAMES_BYTES_MAX = 64
"""For each condition in a rack's summary, which every node of the cluster receives."""


class UnmetKind(StrEnum):
    """The values are a stable interface. The position is a bit in gossip, so only append."""

    KEY_CONTESTED = "key_contested"
    CANNOT_ENFORCE = "cannot_enforce"
    DISKLESS = "diskless"
    LIMITS_OVERRIDDEN = "limits_overridden"
    GPU_UNBOUNDED = "gpu_unbounded"
    PERSISTENCE_OFF = "persistence_off"
    LEDGER_UNUSABLE = "ledger_unusable"
    NO_SLOT = "no_slot"
    FLOOR_TOO_LOW = "floor_too_low"
    FORGETS_BUDGET = "forgets_budget"
    OLDER_AGENT = "older_agent"
    BUDGET_RACKS_MISMATCH = "budget_racks_mismatch"
    NODE_METER = "node_meter"
    RACK_METER = "rack_meter"
    OUTSIDE_CIRCUIT = "outside_circuit"
    PHASES_UNSTATED = "phases_unstated"
    ABOVE_RATING = "above_rating"
    UNLISTED_NODE = "unlisted_node"
    RESERVE_TOO_LOW = "reserve_too_low"
    BANKS_UNSTATED = "banks_unstated"
    LINES_UNSTATED = "lines_unstated"
    CIRCUIT_UNBOUNDED = "circuit_unbounded"
    CHANGE_INCOMPLETE = "change_incomplete"
    SUPPLIES_FAILED = "supplies_failed"
    CLOCK_OFFSET = "clock_offset"
    WIRING_MISMATCH = "wiring_mismatch"
    PDU_MISMATCH = "pdu_mismatch"
    PDU_LOSS_UNCOVERED = "pdu_loss_uncovered"
    WIRING_UNUSUAL = "wiring_unusual"
    ABOVE_STATIC_SLOT = "above_static_slot"
    GPU_LOST = "gpu_lost"
    CPUS_UNCAPPED = "cpus_uncapped"
    LIMITS_CONTESTED = "limits_contested"
    NODE_SILENT = "node_silent"
    FLOOR_OUTDATED = "floor_outdated"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeChecks:
    """The results of a node's checks of its own conditions."""

    unmet: frozenset[UnmetKind] = frozenset()
    requires_budget: bool = False
    """`power_budget_racks` names the node's rack."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnmetSummary:
    """An unmet condition in a rack's summary."""

    kind: str
    """An `UnmetKind`, unless a newer agent sent it."""
    is_fault: bool
    node_count: int
    nodes: tuple[str, ...]
    """Gossip carries only the first names."""


def encode_checks(checks: NodeChecks | None) -> Value:
    """Encode as bits: the lowest is `requires_budget`, and the kinds follow."""
    if checks is None:
        return None
    bits = (2 << index for index, kind in enumerate(UnmetKind) if kind in checks.unmet)
    return sum(bits) + checks.requires_budget


def decode_checks(value: Value) -> NodeChecks | None:
    """Return None if the field is missing or invalid. The kinds of a newer agent are ignored."""
    if type(value) is not int or value < 0:
        return None
    unmet = (kind for index, kind in enumerate(UnmetKind) if value & (2 << index))
    return NodeChecks(unmet=frozenset(unmet), requires_budget=bool(value & 1))


def encode_summaries(summaries: tuple[UnmetSummary, ...]) -> Value:
    """Encode the first conditions, each with as many names as fit."""
    return tuple(
        (summary.kind, summary.is_fault, summary.node_count, _first_names(summary.nodes))
        for summary in summaries[:_SUMMARIES_MAX]
    )


def _first_names(nodes: tuple[str, ...]) -> tuple[str, ...]:
    names = nodes[:_NAMES_MAX]
    while len("".join(names).encode()) > _NAMES_BYTES_MAX:
        names = names[:-1]
    return names


def decode_summaries(value: Value) -> tuple[UnmetSummary, ...]:
    """Decode the valid entries."""
    entries = value[:_SUMMARIES_MAX] if isinstance(value, tuple) else ()
    return tuple(filter(None, map(_decode_summary, entries)))


def _decode_summary(entry: Value) -> UnmetSummary | None:
    from cluster.base.rows import printable

    match entry:
        case (str() as kind, bool() as is_fault, int() as count, tuple() as names, *_):
            nodes = tuple(
                printable(name[:_NAME_CHARACTERS_MAX])
                for name in names[:_NAMES_MAX]
                if isinstance(name, str)
            )
            return UnmetSummary(
                kind=printable(kind[:_NAME_CHARACTERS_MAX]),
                is_fault=is_fault,
                node_count=max(count, len(nodes)),
                nodes=nodes,
            )
        case _:
            return None

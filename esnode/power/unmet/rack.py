"""Computes a rack's unmet conditions.

The guarantee that a rack's power caps stay within its budget has conditions, such as that every
node is included in the budget. This module groups the nodes' findings into one entry for each
condition. An entry is a *fault* if the budget is not enforced because of it, or does not protect a
breaker, or if hardware needs repair. Otherwise it is a *notice* of a risk.

To add one: append an `UnmetKind`, describe it in `kinds.TRAITS`, and yield it from
`node.check_node` if a node can tell, or else from a function in `_SOURCES`.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from cluster.base.structs import dataclass
from cluster.power.meter import MeterState
from cluster.status.unmet import UnmetKind, UnmetSummary
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.model.documents.unmet import UnmetConditionStatus
from esnode.power.unmet.kinds import TRAITS, Effect, weakens_protection
from esnode.power.unmet.node import Finding

_DETAILS_MAX = 3
_REPEAT = " Repeat for the other nodes."
_WORKING_METER_STATES = (MeterState.OK, MeterState.DISABLED, MeterState.PENDING, MeterState.STANDBY)


@dataclass(frozen=True, slots=True, kw_only=True)
class RackNodeFacts:
    """A node of the rack. A static load has only the findings about its wiring and its draw."""

    name: str
    findings: Sequence[Finding] = ()
    is_older_agent: bool = False
    is_reporting: bool = True
    """If not, the findings are the last that the node reported."""
    may_be_reinstalled: bool = False
    """The node has been silent for long, and nothing shows that it is off or still capped."""
    is_observing: bool = False
    has_slot: bool = True
    slot_name: str = ""
    """Empty under a planned budget."""
    slot_floor_watts: int | None = None
    """The watts that the budget always reserves for the node."""
    needed_floor_watts: float | None = None
    """What the node can draw at its lowest limits."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RackFacts:
    """A rack under its present or a planned budget."""

    rack: str
    nodes: Sequence[RackNodeFacts]
    meter: Mapping[str, Any] | None = None
    """The `rack_meter` of a power document."""
    wiring: Sequence[UnmetCondition] = ()
    """From `esnode.power.wiring.conditions`, which is in a higher layer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnmetCondition:
    """A condition of the guarantee that some of a rack's nodes do not meet."""

    kind: UnmetKind
    nodes: tuple[str, ...]
    problem: str
    remedy: str
    details: tuple[str, ...] = ()
    is_fault: bool = False
    """Whether the rack is not protected because of it. Otherwise it is a notice."""

    @property
    def blocks_work(self) -> bool:
        """Whether the gates of the nodes are closed under a budget."""
        return self.is_fault and TRAITS[self.kind].effect is Effect.BLOCKS_WORK

    @property
    def text(self) -> str:
        """The nodes, the problem and the remedy."""
        subject = f"{shortened_list(self.nodes)}: " if self.nodes else ""
        details = "; ".join(self.details[:_DETAILS_MAX])
        if len(self.details) > _DETAILS_MAX:
            details += f"; and {len(self.details) - _DETAILS_MAX} more"
        evidence = f" ({details})" if details else ""
        return f"{subject}{self.problem}{evidence}. {self.remedy}"

    def describe(self) -> UnmetConditionStatus:
        """Return the condition as JSON."""
        return {
            "kind": self.kind.value,
            "severity": severity_of(is_fault=self.is_fault),
            "nodes": list(self.nodes),
            "problem": self.problem,
            "details": list(self.details),
            "remedy": self.remedy,
            "text": self.text,
        }

    def summarize(self) -> UnmetSummary:
        """Return the part that other racks learn."""
        return UnmetSummary(
            kind=self.kind.value,
            is_fault=self.is_fault,
            node_count=len(self.nodes),
            nodes=self.nodes,
        )


def severity_of(*, is_fault: bool) -> str:
    """Return the severity, in the terms of the cluster's alerts."""
    return "warning" if is_fault else "info"


def summary_text(summary: UnmetSummary, rack: str) -> str:
    """Describe a condition from a rack's summary, which has no details and not all names."""
    names = shortened_list(summary.nodes)
    if unnamed := summary.node_count - len(summary.nodes):
        names += f" and {unnamed} more" if names else f"{unnamed} nodes"
    verdict = "guarantee not met" if summary.is_fault else "guarantee at risk"
    if not weakens_protection(summary.kind):
        verdict = "repair needed"
    subject = f"{verdict} on {names}: " if names else f"{verdict}: "
    if (traits := TRAITS.get(summary.kind)) is None:
        return f"{subject}{summary.kind}; see `esnode power status` in that rack"
    return f"{subject}{traits.problem}. {_remedy(summary.kind, rack, summary.nodes)}"


def _remedy(kind: str, rack: str, nodes: Sequence[str]) -> str:
    """Return a kind's remedy, with the commands for the first of the nodes."""
    template = TRAITS[kind].remedy
    remedy = template.format(rack=rack, node=nodes[0] if nodes else "NODE")
    return remedy + _REPEAT if len(nodes) > 1 and "{node}" in template else remedy


def _node_remedy(kind: UnmetKind, rack: RackFacts, names: Sequence[str]) -> str:
    """Like `_remedy`, with the slot and its new floor where the rack's facts have them."""
    node = next(node for node in rack.nodes if node.name == names[0])
    if kind is not UnmetKind.FLOOR_TOO_LOW or not node.slot_name or not node.needed_floor_watts:
        return _remedy(kind, rack.rack, names)
    floor = f"--floor {math.ceil(node.needed_floor_watts)}W"
    remedy = f"Raise it with `esnode power slot set {rack.rack} {node.slot_name} {floor}`."
    return remedy + _REPEAT if len(names) > 1 else remedy


def unmet_conditions(rack: RackFacts) -> list[UnmetCondition]:
    """Return every condition that is known to be unmet, faults first."""
    conditions = [condition for source in _SOURCES for condition in source(rack)]
    conditions += rack.wiring
    return sorted(
        conditions,
        key=lambda condition: (not condition.is_fault, list(UnmetKind).index(condition.kind)),
    )


def _node_conditions(rack: RackFacts) -> Iterator[UnmetCondition]:
    """Yield one condition for all nodes with the same kind of finding."""
    # The details of each node, by the kind of finding and by whether it is a fault.
    groups: dict[tuple[UnmetKind, bool], dict[str, list[str]]] = defaultdict(dict)
    for node in sorted(rack.nodes, key=lambda node: node.name):
        for kind, detail in _findings(node):
            is_risk = TRAITS[kind].effect is Effect.RISK
            # A silent node's fault may have ended, but its risks matter most when it boots.
            if is_risk or node.is_reporting:
                # Shadow mode excuses every finding except a missing slot.
                is_fault = not is_risk and (kind is UnmetKind.NO_SLOT or not node.is_observing)
                node_details = groups[kind, is_fault].setdefault(node.name, [])
                if detail and not detail.startswith(TRAITS[kind].problem):
                    node_details.append(detail)
    for (kind, is_fault), details in groups.items():
        yield UnmetCondition(
            kind=kind,
            nodes=tuple(details),
            problem=TRAITS[kind].problem,
            remedy=_node_remedy(kind, rack, tuple(details)),
            details=tuple(
                line if len(details) == 1 else f"{name}: {line}"
                for name, lines in details.items()
                for line in lines
            ),
            is_fault=is_fault,
        )


def _findings(node: RackNodeFacts) -> Iterator[Finding]:
    yield from node.findings
    if node.is_older_agent:
        yield Finding(UnmetKind.OLDER_AGENT)
    if not node.has_slot:
        yield Finding(UnmetKind.NO_SLOT)
    if any(finding.kind is UnmetKind.GPU_LOST for finding in node.findings):
        return  # the node needs more than its floor only until the repair
    floor = node.slot_floor_watts
    needed = node.needed_floor_watts
    if floor is not None and needed is not None and needed > floor:
        yield Finding(
            UnmetKind.FLOOR_TOO_LOW, f"{watts_text(floor)}, but it needs {watts_text(needed)}"
        )


def _silent_nodes(rack: RackFacts) -> Iterator[UnmetCondition]:
    """Report the nodes whose last cap may be gone, unless the rack's meter sees their draw."""
    is_metered = rack.meter is not None and rack.meter.get("watts") is not None
    names = sorted(node.name for node in rack.nodes if node.may_be_reinstalled)
    if names and not is_metered:
        yield UnmetCondition(
            kind=UnmetKind.NODE_SILENT,
            nodes=tuple(names),
            problem=TRAITS[UnmetKind.NODE_SILENT].problem,
            remedy=_remedy(UnmetKind.NODE_SILENT, rack.rack, names),
            is_fault=True,
        )


def _meter_conditions(rack: RackFacts) -> Iterator[UnmetCondition]:
    if rack.meter is None or rack.meter["state"] in _WORKING_METER_STATES:
        return
    readers = {name for meter in rack.meter["meters"] for name in meter["readers"]}
    yield UnmetCondition(
        kind=UnmetKind.RACK_METER,
        nodes=tuple(sorted(readers)),
        problem=TRAITS[UnmetKind.RACK_METER].problem,
        remedy=TRAITS[UnmetKind.RACK_METER].remedy,
        details=(rack.meter["reason"],) if rack.meter["reason"] else (),
    )


_SOURCES: tuple[Callable[[RackFacts], Iterator[UnmetCondition]], ...] = (
    _node_conditions,
    _silent_nodes,
    _meter_conditions,
)

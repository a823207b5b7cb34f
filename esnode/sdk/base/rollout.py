"""Decides, without I/O, how far a signed change has taken effect. Every wait for one uses this.

Only the nodes' own reports count: that a node has a record does not prove that it enforces it.

A *goal* describes the effect that a command waits for. `rollout` compares a goal with a status
document, and returns a `Rollout`. `_watch` fetches the documents.

Terms:

- An *epoch* is one generation of a domain's membership. Retiring a node ends the epoch.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import field
from enum import Enum, auto
from typing import TypeAlias, cast

from cluster.base.members import DEPARTED_STATES, PRESUMED_UP_STATES
from cluster.base.structs import dataclass, replace
from cluster.power.domain_ids import domain_argument, is_rack_domain, rack_domain_id
from cluster.power.units import PowerDomainId
from cluster.status.conditions import ConditionKind
from esnode.base.inputs.errors import shortened_list
from esnode.model.documents.cluster import ClusterStatus, DomainSummary, MemberStatus, PowerTotals
from esnode.model.documents.power import DomainStatus, SlotStatus
from esnode.model.documents.rack_power import PowerDocument
from esnode.model.power_states import SLOTS_WITHOUT_NODE, SlotState
from esnode.power.report.verdict import fallback_problem
from esnode.power.site.names import name_in_file


class NodeProgress(Enum):
    """How one node stands to a change."""

    APPLIED = auto()
    PENDING = auto()
    UNREACHABLE = auto()
    OBSERVING = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollout:
    """The progress of a change."""

    reason: str
    """A progress line: what is still awaited, or what was reached."""
    nodes: Mapping[str, NodeProgress] = field(default_factory=dict)
    holds: bool = False
    """The goal is reached. For a budget, it is enough that peers have lowered their own caps to
    make up for a silent node.
    """
    is_shadow: bool = False
    """The goal would be reached if no node were in shadow mode."""
    is_stuck: bool = False
    """The goal cannot be reached without another command."""

    @property
    def is_final(self) -> bool:
        """Whether waiting longer is pointless."""
        return self.holds or self.is_shadow or self.is_stuck

    def names(self, progress: NodeProgress) -> list[str]:
        """Return the nodes in one state."""
        return [name for name, state in self.nodes.items() if state is progress]


@dataclass(frozen=True, slots=True)
class BudgetGoal:
    """A domain's caps are within the budget of this version, or of a later one."""

    domain_id: PowerDomainId
    sequence: int
    """The version of the budget."""
    is_raise: bool = False


@dataclass(frozen=True, slots=True)
class LimitGoal:
    """A domain meets a temporary limit of at most these watts."""

    domain_id: PowerDomainId
    watts: int


@dataclass(frozen=True, slots=True)
class FallbackGoal:
    """A domain has a fallback of at most these watts, which is lifted or met."""

    domain_id: PowerDomainId
    watts: int
    must_apply: bool = False
    """In a rehearsal, the fallback must be in force, with the caps within it."""


@dataclass(frozen=True, slots=True)
class MemberGoal:
    """A node enforces a cap in a domain."""

    domain_id: PowerDomainId
    node_id: str
    name: str


@dataclass(frozen=True, slots=True)
class LayoutGoal:
    """The nodes have lowered their caps for a prepared change, except the `covered` ones."""

    domain_id: PowerDomainId
    change_id: str
    covered: Collection[str] = ()


@dataclass(frozen=True, slots=True)
class RetirementGoal:
    """An epoch has ended."""

    domain_id: PowerDomainId
    epoch_number: int


@dataclass(frozen=True, slots=True)
class FreezeGoal:
    """These racks, or all, are frozen or unfrozen."""

    racks: Collection[str] | None
    is_frozen: bool


@dataclass(frozen=True, slots=True)
class SiteGoal:
    """These domains are enforced. A rack without a node in the cluster has no grade to wait for."""

    domain_ids: Collection[PowerDomainId]


ClusterGoal: TypeAlias = FreezeGoal | SiteGoal
Goal: TypeAlias = (
    BudgetGoal | LimitGoal | FallbackGoal | MemberGoal | LayoutGoal | RetirementGoal | ClusterGoal
)


def rollout(goal: Goal, status: ClusterStatus | PowerDocument) -> Rollout:
    """Judge a `ClusterGoal` by the cluster status, and any other goal by a power document."""
    if isinstance(goal, ClusterGoal):
        cluster = cast("ClusterStatus", status)
        return _freeze(goal, cluster) if isinstance(goal, FreezeGoal) else _site(goal, cluster)
    domains = cast("PowerDocument", status)["currencies"]
    domain = next((entry for entry in domains if entry["currency"] == goal.domain_id), None)
    if domain is None:
        return Rollout(reason=f"no node has reported {domain_argument(goal.domain_id)} yet")
    match goal:
        case BudgetGoal():
            return _budget(goal, domain)
        case LimitGoal():
            return _limit(goal, domain)
        case FallbackGoal():
            return _fallback(goal, domain)
        case MemberGoal():
            return _member(goal, domain)
        case LayoutGoal():
            return _layout(goal, domain)
        case RetirementGoal():
            return _retirement(goal, domain)


def _node_slots(domain: DomainStatus) -> Iterator[tuple[str, SlotStatus]]:
    slots = (slot for slot in domain["slots"] if slot["state"] not in SLOTS_WITHOUT_NODE)
    return ((slot["node"] or slot["slot"], slot) for slot in slots)


def _progress(slot: SlotStatus, *, is_applied: bool) -> NodeProgress:
    if slot.get("is_observing"):
        return NodeProgress.OBSERVING
    if slot["state"] in (SlotState.SILENT, SlotState.QUARANTINED):
        return NodeProgress.UNREACHABLE
    return NodeProgress.APPLIED if is_applied else NodeProgress.PENDING


def _counted(nodes: Mapping[str, NodeProgress], verb: str) -> Rollout:
    result = Rollout(nodes=nodes, reason="")
    reachable = len(nodes) - len(result.names(NodeProgress.UNREACHABLE))
    line = f"{len(result.names(NodeProgress.APPLIED))} of {reachable} nodes {verb}"
    for label, progress in (
        ("waiting for", NodeProgress.PENDING),
        ("not reachable:", NodeProgress.UNREACHABLE),
    ):
        if names := result.names(progress):
            line += f"; {label} {shortened_list(names)}"
    return replace(result, reason=line)


def _budget(goal: BudgetGoal, domain: DomainStatus) -> Rollout:
    """Judge a budget change. The change holds once no node is pending and the grade is not C."""
    if (domain["version"] or 0) < goal.sequence:
        return Rollout(reason="waiting for the agent to load the budget")

    def is_applied(slot: SlotStatus) -> bool:
        is_current = not slot["is_behind"] and (slot["version"] or 0) >= domain["version"]
        return is_current and slot["state"] != SlotState.MISSING

    nodes = {
        name: _progress(slot, is_applied=is_applied(slot)) for name, slot in _node_slots(domain)
    }
    result = _counted(nodes, "enforce the new budget")
    if result.names(NodeProgress.PENDING):
        return result
    if domain["grade"] != "C":  # the others have made up for each silent node
        return replace(result, holds=True)
    if (
        goal.is_raise
        and domain.get("outside_nodes")
        and {*nodes.values()} == {NodeProgress.APPLIED}
    ):
        names = shortened_list(domain["outside_nodes"])  # the raise makes room for their slots
        reason = f"{result.reason}; the grade is C until `esnode power join` adds {names}"
        return replace(result, is_stuck=True, reason=reason)
    is_shadow = bool(domain.get("is_shadow"))
    reason = domain["grade_reason"]
    if is_shadow and result.names(NodeProgress.APPLIED):
        reason = f"{result.reason}; the others are in shadow mode, so the rack is unprotected"
    return replace(result, is_shadow=is_shadow, reason=reason)


def _limit(goal: LimitGoal, domain: DomainStatus) -> Rollout:
    """Judge a temporary limit. A limit answers an emergency, so shadow mode does not
    count as met.
    """
    limit = domain.get("limit")
    if not limit or limit["watts"] > goal.watts:
        return Rollout(reason="no node of the rack reports the limit")
    holds = bool(limit["is_met"])
    nodes = {name: _progress(slot, is_applied=holds) for name, slot in _node_slots(domain)}
    return Rollout(nodes=nodes, holds=holds, reason=limit["cause"])


def _fallback(goal: FallbackGoal, domain: DomainStatus) -> Rollout:
    fallback = domain.get("fallback")
    if not fallback or fallback["watts"] > goal.watts:
        return Rollout(reason="waiting for the agent to load the fallback")
    # With a peak, the mean follows later, and a silent node's draw is never known.
    is_met = fallback["is_active"] and bool(fallback.get("are_caps_met", fallback["is_met"]))
    return Rollout(
        holds=is_met or not (fallback["is_active"] or goal.must_apply),
        is_shadow=bool(domain.get("is_shadow")),
        reason=fallback_problem(fallback) or "the fallback is set, and no feed is reported lost",
    )


def _member(goal: MemberGoal, domain: DomainStatus) -> Rollout:
    slot = next((slot for slot in domain["slots"] if slot["node_id"] == goal.node_id), None)
    if slot is None:
        return Rollout(reason=f"{goal.name} is not in its slot yet")
    holds = slot["state"] in (SlotState.ENFORCING, SlotState.STATIC)
    is_shadow = bool(slot.get("is_observing"))
    # The status shows the JSON state `missing` as "unenforced".
    state = "unenforced" if slot["state"] == SlotState.MISSING else slot["state"]
    if is_shadow:
        state = "shadow mode"
    return Rollout(
        nodes={goal.name: _progress(slot, is_applied=holds)},
        holds=holds,
        is_shadow=is_shadow,
        reason=f"{goal.name} in slot {slot['slot']}: {state}",
    )


def _layout(goal: LayoutGoal, domain: DomainStatus) -> Rollout:
    """Judge a prepared slot change, which the nodes acknowledge by lowering their caps.

    A node in shadow mode is excused: it has no cap to lower, and reads the log before it sets its
    first.
    """
    observing = {name for name, slot in _node_slots(domain) if slot.get("is_observing")}
    changes = domain.get("pending_changes", ())
    change = next((change for change in changes if change["id"] == goal.change_id), None)
    if change is None:
        return Rollout(reason="waiting for the rack to report the change")
    excused = {*goal.covered, *observing}
    if names := [name for name in change["waiting_for"] if name not in excused]:
        nodes = dict.fromkeys(names, NodeProgress.PENDING)
        reason = f"waiting for {', '.join(names)} to acknowledge"
        quarantined = [
            name
            for name, slot in _node_slots(domain)
            if name in names and slot["state"] == SlotState.QUARANTINED
        ]
        if quarantined:
            reason += (
                f"; the ledger of {shortened_list(quarantined)} is quarantined, so first run "
                f"`esnode power reset {domain_argument(goal.domain_id)}`"
            )
        return Rollout(nodes=nodes, reason=reason)
    if observing:
        return Rollout(is_shadow=True, reason="nodes in shadow mode need not acknowledge")
    return Rollout(holds=True, reason="all nodes acknowledged the change")


def _retirement(goal: RetirementGoal, domain: DomainStatus) -> Rollout:
    if domain["epoch"] and domain["epoch"][0] > goal.epoch_number:
        reason = (
            "node decommissioned; the watts above its floor were redistributed. Its floor stays "
            "reserved for the slot until `esnode power slot remove`"
        )
        return Rollout(holds=True, reason=reason)
    absent = domain["closing"]["absent"] if domain["closing"] else []
    waiting = f"waiting for acknowledgement from {shortened_list(absent)}"
    return Rollout(
        nodes=dict.fromkeys(absent, NodeProgress.PENDING),
        reason=waiting if absent else "decommissioning is in progress",
    )


def members_in(status: ClusterStatus, racks: Collection[str] | None) -> list[MemberStatus]:
    """Return the cluster's members in these racks, or in all."""
    members = (node for node in status["nodes"] if node["state"] not in DEPARTED_STATES)
    return [node for node in members if racks is None or node["rack"] in racks]


def _freeze(goal: FreezeGoal, status: ClusterStatus) -> Rollout:
    """Judge a freeze or its end.

    An unreachable node need not confirm a freeze, because its frozen peers stop trading power with
    it. A rack without any reachable node may keep trading, so the freeze waits for it.
    """

    def progress(node: MemberStatus) -> NodeProgress:
        if node["state"] not in PRESUMED_UP_STATES:
            return NodeProgress.UNREACHABLE
        flags = node["flags"] or ()
        is_settling = goal.is_frozen and ConditionKind.FREEZE_PENDING in flags
        is_applied = (ConditionKind.FROZEN in flags) == goal.is_frozen and not is_settling
        return NodeProgress.APPLIED if is_applied else NodeProgress.PENDING

    # A reimaged node shares its name with its failed predecessor, and must come last.
    members = sorted(
        members_in(status, goal.racks), key=lambda node: node["state"] in PRESUMED_UP_STATES
    )
    verb = "are frozen" if goal.is_frozen else "are unfrozen"
    result = _counted({node["name"]: progress(node) for node in members}, verb)

    # The live nodes come last in `members`, so a rack's value is true if any of its nodes is live.
    is_reached = {node["rack"]: node["state"] in PRESUMED_UP_STATES for node in members}
    if result.names(NodeProgress.PENDING) or (goal.is_frozen and not all(is_reached.values())):
        return result
    return replace(result, holds=True)


def _site(goal: SiteGoal, status: ClusterStatus) -> Rollout:
    """Judge a site. The site holds once each of its budgets has grade A or B."""
    state_by_id: dict[str, DomainSummary | PowerTotals] = {
        domain["id"]: domain for domain in status.get("domains", ())
    }
    for rack in status["racks"]:
        state_by_id[rack_domain_id(rack["id"])] = rack.get("domain") or rack["power"]
    keys = (key for key in goal.domain_ids if key in state_by_id or not is_rack_domain(key))
    states = [(name_in_file(key), state_by_id.get(key)) for key in keys]
    in_shadow_mode = [name for name, state in states if state and state.get("is_shadow")]
    unenforced = [
        name for name, state in states if not state or state.get("grade") not in ("A", "B")
    ]
    summary = f"{len(states) - len(unenforced)} of {len(states)} budgets are enforced"
    if waiting := [name for name in unenforced if name not in in_shadow_mode]:
        return Rollout(reason=f"{summary}; waiting for {shortened_list(waiting)}")
    if in_shadow_mode:
        if len(in_shadow_mode) == len(states):
            summary = "all budgets are set"  # "0 of 4 are enforced" would read as a failure
        summary += f"; in shadow mode, and so not enforced: {shortened_list(in_shadow_mode, 8)}"
    return Rollout(holds=not in_shadow_mode, is_shadow=bool(in_shadow_mode), reason=summary)

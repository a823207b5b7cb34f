"""Compares the bounds on a power domain before and after a plan.

A *bound* holds a domain's racks below its budget: a freeze, a temporary limit, a cut or a fallback.
`bounds_of` lists them, and `compare_bounds` applies the same two rules to every kind:

1. No plan lifts a bound as a side effect.
2. Every bound can still hold the floors afterwards.

Every plan that removes a domain, takes racks out of one or enlarges its floors describes itself as
a `Planned`, and passes that to `compare_bounds`.

Terms:

- A *cut* is a budget that an operator has lowered by hand, and that automation must not raise
  again.
"""

from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.identity.limit_records import TemporaryLimit
from cluster.power.declarations import leaves_of
from cluster.power.domain_ids import domain_argument, is_rack_domain
from cluster.power.freeze import active_freezes, freeze_of
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from cluster.power.units import PowerDomainId
from esnode.base.clock import unix_seconds
from esnode.base.text import watts_text
from esnode.client import AgentRefused, AgentUnreachable
from esnode.model.routes.node import STATUS
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.site.changes import budget_of
from esnode.power.site.names import name_in_file
from esnode.sdk.base.context import PowerContext, read_domain_power
from esnode.sdk.base.node_reader import NodeReader
from esnode.sdk.base.rollout import SiteGoal, rollout
from esnode.sdk.base.session import Session
from esnode.sdk.base.text import budget_text

_CONCURRENT_READS = 16


def pending_limits(
    context: PowerContext, config: DomainConfig
) -> Iterator[tuple[TemporaryLimit, int]]:
    """Yield the active and coming limits on a domain, with their watts."""
    for limit in context.log.limit_log.limits:
        if not limit.is_pending(unix_seconds()):
            continue
        for name, watts in limit.terms.rack_watts:
            if name == domain_argument(config.domain_id):
                yield limit, watts


class Kind(Enum):
    """The kinds of bounds."""

    FREEZE = auto()
    LIMIT = auto()
    CUT = auto()
    FALLBACK = auto()


class Bound(NamedTuple):
    """One bound on a domain."""

    kind: Kind
    name: str
    watts: int | None
    """The bound's limit. None for a freeze or a cut, which need no check against the floors."""
    refusal: str
    """Why the plan must not lift it, with the remedy."""
    advice: str = ""
    """What to do if it cannot hold the floors."""


@dataclass(frozen=True, kw_only=True)
class Planned:
    """What a plan does to one domain."""

    domain_id: PowerDomainId
    action: str = ""
    """Describes a step that lifts bounds, such as "removing row:a"."""
    lifts: Collection[Kind] = ()
    """The kinds of bound that the plan would end: all kinds if racks leave the domain."""
    may_lift: Collection[Kind] = ()
    """The kinds that the operator has asked to lift. They get a warning."""
    layout: Layout | None = None
    """The slots that the domain will have; None keeps the present ones."""
    fallback: Fallback | None = None
    """The fallback that the domain will have; None keeps the present one."""
    is_connected: bool = False
    """The new load draws power already, so refusing to count it would help no bound."""
    cuts: Collection[Kind] = ()
    """`CUT` if the budget was lowered by hand and must stay so; `FALLBACK` likewise."""


def bounds_of(
    context: PowerContext, planned: Planned, fallback: Fallback | None
) -> Iterator[Bound]:
    """Yield the bounds on a domain that has this fallback."""
    name = name_in_file(planned.domain_id)
    if config := context.domain_configs.get(planned.domain_id):
        for rack in _frozen_racks(context, config):
            refusal = (
                f"{rack} is frozen, and {planned.action} would raise its GPU limits; "
                f"run `esnode cluster unfreeze --rack {rack}` first"
            )
            yield Bound(Kind.FREEZE, f"the freeze of {rack}", None, refusal)
        for limit, watts in pending_limits(context, config):
            cancel = f"run `esnode power limit cancel {limit.id}`"
            refusal = (
                f"{planned.action} would lift temporary limit {limit.id} ({limit.terms.reason}). "
                f"Wait until it ends, or limit the racks themselves and {cancel}"
            )
            advice = f"wait until that limit ends, or {cancel}"
            yield Bound(Kind.LIMIT, f"temporary limit {limit.id}", watts, refusal, advice)
        if Kind.CUT in planned.cuts:
            refusal = (
                f"{name} was cut to {budget_text(*budget_of(config))} outside the file, and racks "
                f"would escape the cut ({planned.action}). End the cut first, or pass --undo-cuts"
            )
            yield Bound(Kind.CUT, f"the cut of {name}", None, refusal)
    if fallback is not None:
        cause = "applies now. Wait until its feeds work"
        if Kind.FALLBACK in planned.cuts:
            cause = "was lowered outside the file. Pass --undo-cuts"
        refusal = (
            f"{planned.action} would lift the fallback of {name} ({fallback}), which {cause}, "
            "or remove it with `esnode power budget set --fallback none`"
        )
        advice = "raise the fallback, lower the floors, or use fewer nodes"
        yield Bound(Kind.FALLBACK, f"the fallback of {name}", fallback.watts, refusal, advice)


def compare_bounds(session: Session, context: PowerContext, planned: Planned) -> list[str]:
    """Return a warning for each bound that a plan may lift, or raise `PowerCommandError`."""
    config = context.all_domain_configs.get(planned.domain_id)
    fallback = config.fallback if config else None
    before = list(bounds_of(context, planned, fallback))
    after = list(bounds_of(context, planned, planned.fallback or fallback))
    warnings = []
    # Rule 1: no bound is lifted as a side effect.
    for bound in before:
        if bound.kind not in planned.lifts:
            continue
        if bound.kind is Kind.FALLBACK and fallback and fallback.follows:
            continue  # it only restores the circuit's rating, and the wiring decides about that
        if bound.kind not in planned.may_lift and _is_in_force(session, context, planned, bound):
            raise PowerCommandError(bound.refusal)
        warnings.append(f"{bound.name} is then not enforced ({planned.action})")
    # Rule 2: a bound that is new, or that gets more floors to hold, can hold them.
    needed_before = config.layout.lowest_budget_watts if config else 0
    needed = planned.layout.lowest_budget_watts if planned.layout else needed_before
    for bound in after:
        is_tighter = needed > needed_before or bound not in before
        if is_tighter and bound.watts is not None and bound.watts < needed:
            problem = (
                f"{bound.name} ({watts_text(bound.watts)}) cannot hold the floors, static loads "
                f"and margin, which would need {watts_text(needed)}; {bound.advice}"
            )
            if not planned.is_connected:
                raise PowerCommandError(problem)
            warnings.append(problem)
    return warnings


def _is_in_force(session: Session, context: PowerContext, planned: Planned, bound: Bound) -> bool:
    """Whether a bound restricts the domain now.

    A fallback does so only while a feed is lost, so the members are asked. If no member answers,
    the fallback counts as in force.
    """
    if bound.kind is not Kind.FALLBACK or bound.kind in planned.cuts:
        return True
    if planned.domain_id not in context.domain_configs:
        return False
    for domain in read_domain_power(session, context, planned.domain_id)["currencies"]:
        if domain["currency"] == planned.domain_id and (fallback := domain.get("fallback")):
            return fallback["is_active"] and not domain.get("is_shadow")
    return True


def _frozen_racks(context: PowerContext, config: DomainConfig) -> list[str]:
    if not (freezes := active_freezes(context.log.log)):
        return []
    holders = set(config.holders)
    racks = {node.rack for node in context.machines if node.node_id in holders}
    if is_rack_domain(config.domain_id):
        racks = {domain_argument(config.domain_id)}
    return [rack for rack in sorted(racks) if freeze_of(freezes, rack)]


def is_majority(nodes: Sequence[NodeId], absent: Collection[NodeId]) -> bool:
    """Whether most nodes are present. Of two halves, the one with the first node counts."""
    if not absent:
        return True
    if 2 * len(absent) == len(nodes):
        return nodes[0] not in absent
    return 2 * len(absent) < len(nodes)


def check_majority(session: Session, context: PowerContext, part: PowerDomainId) -> None:
    """Refuse to raise a part of a divided domain unless most of the domain's nodes answer now.

    Otherwise the network may be partitioned, and an operator on the other side could assign the
    same watts to another part. Gossip would show a partition only seconds later.
    """
    divided = context.divided_domains
    configs = context.domain_configs
    for whole in divided:
        if part not in (leaves := leaves_of(whole, divided)):
            continue
        nodes = [node for key in leaves if key in configs for node in configs[key].holders]
        ask = partial(_without_answer, session, context, nodes)
        absent = session.ask_nodes(f"answers in {whole}", ask, len(nodes))
        if not is_majority(nodes, absent):
            raise PowerCommandError(
                f"{name_in_file(part)} cannot be raised while this node reaches only "
                f"{len(nodes) - len(absent):,} of the {len(nodes):,} nodes of "
                f"{name_in_file(whole)}. Run this on a node that reaches most of them; see "
                "`esnode cluster status`",
            )


def _without_answer(
    session: Session, context: PowerContext, nodes: Sequence[NodeId]
) -> set[NodeId]:
    """Ask the nodes until most have answered, and return the rest."""
    absent = set(nodes)

    def ask(machine: InventoryNode) -> None:
        if not is_majority(nodes, absent):
            with suppress(AgentRefused, AgentUnreachable):
                NodeReader(session.endpoint, session.endpoint, machine)(STATUS)
                absent.discard(machine.node_id)

    with ThreadPoolExecutor(_CONCURRENT_READS) as pool:
        list(pool.map(ask, [machine for machine in context.machines if machine.node_id in absent]))
    return absent


def check_division_holds(session: Session, context: PowerContext, config: DomainConfig) -> None:
    """Refuse to raise a part of a divided domain while another may still use a higher budget.

    A *divided* domain has no ledger of its own. It holds only because its parts' budgets add up to
    no more than its budget.
    """
    divided = context.divided_domains
    configs = context.domain_configs
    for whole in divided:
        leaves = leaves_of(whole, divided)
        others = (configs[key] for key in leaves if key in configs and key != config.domain_id)
        # A part counts as lowered if any of its recorded budgets is above its present one.
        lowered = [
            other.domain_id
            for other in others
            if any(version.watts > other.version.watts for version in other.budgets)
        ]
        if config.domain_id not in leaves or not lowered:
            continue
        if not (result := rollout(SiteGoal(lowered), session.status())).is_final:
            raise PowerCommandError(
                f"{name_in_file(config.domain_id)} cannot be raised until the lowered parts of "
                f"{name_in_file(whole)} hold ({result.reason}); see `esnode power site status`"
            )
    check_majority(session, context, config.domain_id)

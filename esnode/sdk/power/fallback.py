"""Plans the fallback that accompanies a budget: the limit while a feed is not known to work.

Meters on the feeds show whether they work.
"""

from abc import abstractmethod
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Literal, NamedTuple

from cluster.power.domain_ids import domain_argument, is_rack_domain
from cluster.power.ledger.fallback import Fallback, encode_fallback
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.nesting import rack_of_slot
from cluster.power.units import PowerDomainId
from esnode.base.inputs.errors import BadValue
from esnode.base.text import watts_text
from esnode.model.documents.fallback import FeedMeter
from esnode.power.budgets.fallback import absence_note, check_meters, fallback_notes, maxima_of
from esnode.power.budgets.unsupported_agents import require_supported_agents
from esnode.power.site.changes import occupied_layout
from esnode.power.wiring.busway import busway_rating
from esnode.power.wiring.electrical import rack_rating
from esnode.power.wiring.model import Wiring
from esnode.power.wiring.ratings import check_raised
from esnode.power.wiring.record import wiring_of
from esnode.power.wiring.second_feed import check_redundancy, read_rated_fallback
from esnode.sdk.base.context import PowerContext, read_any_node_power
from esnode.sdk.base.errors import InvalidRequest
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.rollout import FallbackGoal
from esnode.sdk.base.session import Session
from esnode.sdk.power.bounds import Planned, compare_bounds


class FallbackStep(NamedTuple):
    """A domain's fallback before and after a plan."""

    domain_id: PowerDomainId
    before: Fallback | None
    after: Fallback | None
    notes: Sequence[str] = ()
    layout: Layout | None = None

    def __str__(self) -> str:
        if self.after is None:
            return f"remove the fallback of {self.domain_id}"
        if self.after == self.before:
            return f"keep the fallback of {self.domain_id} at {self.after}"
        return f"set the fallback of {self.domain_id} to {self.after}"

    def confirm(self, run: Run) -> None:
        """Wait until the nodes report the fallback, if it is new."""
        if self.after is not None and self.after != self.before:
            run.wait_for(
                FallbackGoal(self.domain_id, self.after.watts),
                failure="the fallback is signed, but not confirmed ({}); see `esnode power status "
                f"{domain_argument(self.domain_id)}`",
            )


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class FallbackPlan(Plan):
    """Signs a new fallback, or the removal of one."""

    step: FallbackStep
    is_last: bool
    """Whether this record is the command's result, because the budget does not change."""

    def _execute(self, run: Run) -> bool:
        statement = encode_fallback(self.step.domain_id, self.step.after)
        run.append("fallback", statement, is_last=self.is_last)
        return False


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class PlanWithFallback(Plan):
    """A plan for a budget, which knows the fallback that will protect that budget."""

    context: PowerContext
    fallback: FallbackStep | None = None
    """A `FallbackPlan` signs it, at its own place in the order."""

    @abstractmethod
    def _domain(self) -> tuple[PowerDomainId, Layout]:
        """Return the domain, and the slots that it will have."""

    def occupied_layout(self) -> Layout:
        """Return the slots with the nodes that they will have after this plan."""
        domain_id, layout = self._domain()
        config = self.context.domain_configs.get(domain_id)
        return occupied_layout(config, layout) if config else layout


def with_fallback[PlanT: PlanWithFallback](
    session: Session,
    plan: PlanT,
    watts: int | Literal["none"] | None,
    feeds: str | Sequence[str],
    budget: tuple[int, int | None],
    keep_cut: bool,
    stated: Wiring | None = None,
) -> PlanT:
    """Add a fallback to the plan of a budget and its peak. Without `feeds`, None keeps it.

    The text ``none`` removes the fallback. `feeds` alone restore the ratings of the `stated`
    wiring, or else of the recorded one. With `keep_cut`, a fallback is never raised.
    """
    budget_watts, peak_watts = budget
    limit_watts = peak_watts or budget_watts
    domain_id, layout = plan._domain()
    context = plan.context
    config = context.all_domain_configs.get(domain_id)
    before = config.fallback if config else None
    keeps_rating = before is not None and before.restores_rating
    wiring = stated or wiring_of(context.log.log, domain_argument(domain_id))
    rating = rack_rating(wiring) if is_rack_domain(domain_id) else busway_rating(wiring)
    # Stated watts keep their released meaning beside a breaker that is only recorded.
    if watts == "none" or not (watts is None or stated or keeps_rating):
        rating = None
    try:
        wanted = read_rated_fallback(
            None if watts == "none" else watts, feeds, budget, rating, keeps_rating=keeps_rating
        )
        check_redundancy(wiring, wanted, [slot.name for slot in layout.slots if slot.is_static])
        if rating is not None and wanted is not None and wanted.restores_rating:
            check_raised(budget_watts, peak_watts, rating)
    except BadValue as error:
        raise InvalidRequest(str(error)) from None
    after = before if watts is None and not feeds else wanted
    if before is not None and before.follows and after != before:
        owner = domain_argument(before.follows)
        raise InvalidRequest(f"the fallback of {domain_id} follows {owner}; change it there")
    if keep_cut and after and (unraised := not_raised(after, before)) != after:
        session.note(f"the fallback of {domain_id} is not raised automatically above {unraised}")
        after = unraised
    if is_raised(before, after):
        require_supported_agents(context.machines)
    if after is None:
        notes = [
            f"nothing then lowers {domain_id} from {watts_text(limit_watts)} when a feed is lost"
        ]
    elif after == before:  # reads no other node, so that it cannot delay a cut
        notes = list(fallback_notes(after, limit_watts, {}))
    else:
        compare_bounds(
            session, context, Planned(domain_id=domain_id, layout=layout, fallback=after)
        )
        racks = _racks(context, domain_id, layout)
        notes = check_feeds(session, context, domain_id, racks, after, limit_watts)
    if not (before or after):
        return plan
    occupied = plan.occupied_layout()
    if after and after.watts < limit_watts:
        notes.append(absence_note(after, limit_watts, occupied, maxima_of(context.machines)))
    step = FallbackStep(domain_id, before, after, notes, occupied)
    return replace(plan, fallback=step, warnings=(*plan.warnings, *notes))


def not_raised(wanted: Fallback, present: Fallback | None) -> Fallback:
    """Return the fallback for automation, which never raises one."""
    if present is None:
        return wanted
    return wanted.at_most(present.caps_watts)._replace(watts=min(wanted.watts, present.watts))


def is_raised(before: Fallback | None, after: Fallback | None) -> bool:
    """Whether a change raises or removes a fallback."""
    if after is None:
        return before is not None
    return not_raised(after, before) != after


def _racks(context: PowerContext, domain_id: PowerDomainId, layout: Layout) -> set[str]:
    if is_rack_domain(domain_id):
        return {domain_argument(domain_id)}
    racks = {node.node_id: node.rack for node in context.machines}
    named = (
        rack_of_slot(slot.name) or (slot.node_id and racks.get(slot.node_id))
        for slot in layout.slots
    )
    return {str(rack) for rack in named if rack}


def check_feeds(
    session: Session,
    context: PowerContext,
    domain_id: PowerDomainId,
    racks: Collection[str],
    fallback: Fallback,
    limit_watts: int,
) -> list[str]:
    """Return the warnings for a new fallback, or raise `PowerCommandError`."""
    role = "rack" if is_rack_domain(domain_id) else "domain"

    # Ask one node of each rack for its feed meters, and add up each meter's readers.
    meters = dict[str, FeedMeter]()
    for rack in sorted(racks):
        nodes = (node for node in context.machines if node.rack == rack)
        power = read_any_node_power(session.endpoint, nodes)
        rack_meters = power.get("feed_meters", {}).get(role, {}) if power else {}
        for name, meter in rack_meters.items():
            if name in meters:
                meter["reader_count"] += meters[name]["reader_count"]
            meters[name] = meter
    check_meters(fallback, meters, role)
    return list(fallback_notes(fallback, limit_watts, meters))

"""Makes the cluster's budgets match a site file.

Each step is planned again just before it is signed, and a new plan starts from the log. So an
interrupted run is resumed by applying the same file.

The site file declares the budgets of all racks, rows and feeds. `plan_site` compares it with the
cluster, and returns the differences as `SiteChange`s, ordered by their `Stage`. A *declaration* is
a signed record of what the file says about a domain, such as its parts or meters.

Terms:

- A *circuit* is a phase, bank or busway line, whose budget follows from the signed *wiring*.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf

from cluster.power.declarations import Declaration, encode_declaration, leaves_of
from cluster.power.domain_ids import domain_argument, domain_kind, is_rack_domain, rack_domain_id
from cluster.power.ledger.commands import ChangePrepared, Slot
from cluster.power.ledger.domain_config import DomainConfig, domain_configs_of
from cluster.power.ledger.fallback import Fallback, Origin, encode_fallback
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.nesting import nested_slot_name
from cluster.power.units import WATTS_MAX, PowerDomainId
from esnode.base.inputs.errors import first_errors, shortened_list
from esnode.base.text import watts_text
from esnode.power.budgets.budgets import oversized_notes
from esnode.power.budgets.cuts import fallback_ceiling, within_cut
from esnode.power.budgets.errors import PowerCommandError, raise_if_any
from esnode.power.budgets.fallback import absence_note, fallback_notes, maxima_of
from esnode.power.budgets.nested_domains import domains_above, fixed_slot, racks_in
from esnode.power.budgets.order import Stage, in_order
from esnode.power.budgets.unsupported_agents import require_supported_agents
from esnode.power.site.changes import (
    Action,
    Budget,
    SiteChange,
    SiteState,
    budget_of,
    compare_site,
    occupied_layout,
)
from esnode.power.site.file import Site, SiteDomain
from esnode.power.site.names import name_in_file
from esnode.power.wiring.ids import is_circuit_domain
from esnode.power.wiring.intent import changing_racks
from esnode.sdk.base.context import PowerContext, fetch_context
from esnode.sdk.base.errors import EsnodeError, LogChanged, translated
from esnode.sdk.base.intent import sign_intent
from esnode.sdk.base.log import log_heads
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.rollout import (
    BudgetGoal,
    FallbackGoal,
    SiteGoal,
)
from esnode.sdk.base.session import Session
from esnode.sdk.base.text import budget_text
from esnode.sdk.power import budgets
from esnode.sdk.power.bounds import (
    Kind,
    Planned,
    check_majority,
    compare_bounds,
)
from esnode.sdk.power.circuits import apply_step
from esnode.sdk.power.domain_departure import has_left, plan_departure
from esnode.sdk.power.domains import plan_domain
from esnode.sdk.power.fallback import check_feeds, is_raised
from esnode.sdk.power.members import plan_join
from esnode.sdk.power.release import check_release
from esnode.sdk.power.site_wiring import plan_site_wiring, within_signed_ratings
from esnode.sdk.power.slot_lock import has_joined
from esnode.sdk.power.slots import plan_layout, plan_slot

_PRUNING = "--prune"
_NO_BUDGET = Budget(WATTS_MAX, None)


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class SitePlan(Plan):
    """The changes that a site file requires, in order.

    They are applied in three parts, with a wait for enforcement between them: first the stages
    before `Stage.DIVIDE`, which tighten bounds; then those that raise budgets; and last those that
    take racks out of domains or remove domains. So no watts are handed out before the nodes that
    held them have let go.
    """

    context: PowerContext
    site: Site
    changes: tuple[SiteChange, ...]
    changing_racks: frozenset[str] = frozenset()
    """The racks whose status is not healthy from the first change until the last."""

    def _execute(self, run: Run) -> bool:
        sign_intent(run, self.changing_racks - changing_racks(self.context.log.log), is_open=True)
        self._apply_stages(run, 0, Stage.DIVIDE)
        if any(change.stage >= Stage.DIVIDE for change in self.changes):
            _wait_for_bounds(run, self._bounds_before_raising(), "nothing was raised")
        self._apply_stages(run, Stage.DIVIDE, Stage.REMOVE_RACKS)
        if next_domains := list(self._bounds_before_leaving()):
            _wait_for_bounds(run, next_domains, "no rack has left its domain")
        self._apply_stages(run, Stage.REMOVE_RACKS, inf)
        sign_intent(run, self.changing_racks, is_open=False)
        if run.timeout_seconds:
            changed = (change.domain_id for change in self.changes if change.layout is not None)
            _wait_for_bounds(run, changed, "every change is signed")
        run.wait_for(
            *(
                FallbackGoal(change.domain_id, change.fallback.watts)
                for change in self.changes
                if change.fallback
            ),
            summary="fallbacks hold",
            failure="every change is signed, but only {}",
        )
        # The whole site, since an earlier run may have ended before its nodes followed.
        (result,) = run.wait_for(
            SiteGoal(tuple(self.site)),
            failure="the budgets match the file, but are not all enforced ({}); see "
            "`esnode power site status`. A node without a slot needs `esnode power join`",
        )
        return result.holds

    def _apply_stages(self, run: Run, first: float, end: float) -> None:
        with run.session.many_steps():
            for number, change in enumerate(self.changes):
                if first <= change.stage < end:
                    run.once(f"step {number}", partial(self._apply, run, change))

    def _bounds_before_leaving(self) -> Iterator[PowerDomainId]:
        """Yield the domains that will bound the racks that leave another, or lose a pruned one."""
        removals = (change for change in self.changes if change.action is Action.REMOVE_RACKS)
        leaving = {rack for change in removals for rack in change.racks}
        if any(change.action is Action.REMOVE for change in self.changes):
            grown = (change for change in self.changes if change.action is Action.CHANGE_RACKS)
            leaving.update(rack for change in grown for rack in change.racks)
        yield from (key for key, domain in self.site.items() if leaving.intersection(domain.racks))
        # A circuit's budget goes only when those that take over from it hold.
        if any(
            change.wiring_step and change.stage >= Stage.REMOVE_RACKS for change in self.changes
        ):
            for change in self.changes:
                if change.wiring_step and change.layout and change.stage < Stage.REMOVE_RACKS:
                    yield change.domain_id

    def _bounds_before_raising(self) -> Iterator[PowerDomainId]:
        """Yield what this plan tightens, and whatever an interrupted one may have tightened."""
        changed = {change.domain_id for change in self.changes}
        for change in self.changes:
            if change.action is Action.WIRING and change.layout is None:
                continue  # neither the wiring's record nor a removal lowers a cap
            if change.stage < Stage.DIVIDE:
                yield change.domain_id
            elif change.action is Action.FIXED_RACK:
                rack_domain, _ = change.load
                yield PowerDomainId(rack_domain)

        # A divided domain holds only if all its parts do, so a change to any of them involves them
        # all.
        divided = dict(self.context.divided_domains)
        for change in self.changes:
            if change.parts:
                divided[change.domain_id] = _declaration(change)
        for domain_id in divided:
            leaves = leaves_of(domain_id, divided)
            if changed & {domain_id, *leaves}:
                yield from leaves

    def _apply(self, run: Run, change: SiteChange) -> None:
        session = run.session
        name = domain_argument(change.domain_id)
        line = describe(change)
        # Only a long plan numbers its steps.
        if len(self.changes) > 9:
            line += f" (step {self.changes.index(change) + 1} of {len(self.changes)})"
        session.report("status", line)
        if change.action is Action.FALLBACK:
            self._apply_fallback(run, change)
            return
        if change.wiring_step is not None:
            apply_step(run, change.wiring_step)
        if change.action is Action.WIRING:
            return
        with session.snapshot():  # a cut must not arrive between this check and the step's plan
            context = fetch_context(session)
            after = self._within_concurrent_cut(session, context, change)
            step = _plan_step(session, context, change, after)
        if step is None:
            run.append(f"{change.action.name} {name}", encode_declaration(_declaration(change)))
            return
        if change.action is Action.LOWER and after == change.after:
            declaration = encode_declaration(_declaration(change))
            run.append(f"declare {name} {after}", declaration, is_last=False)
        # Enforcement is awaited later, for all domains at once and despite failed nodes.
        inner = Run(session, 0, run.step_timeout_seconds, run.poll_seconds)
        try:
            inner.execute(step)
        finally:
            run.records += inner.records

    def _apply_fallback(self, run: Run, change: SiteChange) -> None:
        key = change.domain_id
        name = domain_argument(key)
        context = fetch_context(run.session)
        present = _fallback_in(context, key)
        if present not in (_fallback_in(self.context, key), change.fallback):
            raise LogChanged(f"the fallback of {name} changed since the preview; run this again")
        if change.fallback is None:
            planned = Planned(domain_id=key, action=_PRUNING, lifts=(Kind.FALLBACK,))
            compare_bounds(run.session, context, planned)
        origin = Origin.UNDO if change.ends_cut else Origin.FILE
        run.append(f"fallback {name}", encode_fallback(key, change.fallback, origin))

    def _within_concurrent_cut(
        self, session: Session, context: PowerContext, change: SiteChange
    ) -> Budget | None:
        """Return the budget for a step, or stop if it could undo another operator's change."""
        key = change.domain_id
        after = change.after
        earlier = reversed(self.changes[: self.changes.index(change)])
        planned = (other.after for other in earlier if other.domain_id == key and other.after)
        expected = next(planned, _budget_in(self.context, key))
        present = _budget_in(context, key)
        if present in (expected, after):
            return after
        line = f"the budget of {domain_argument(key)} changed since the preview"
        is_lifting = change.action in (
            Action.DIVIDE,
            Action.RAISE,
            Action.REMOVE_RACKS,
            Action.REMOVE,
            Action.END_CUT,
        )
        if is_lifting or present is None:
            raise LogChanged(f"{line}; run this again")
        if after and after.at_most(present) != after:
            session.note(f"{line}, and is not raised above {watts_text(present.watts)}")
        return after and after.at_most(present)


def _fallback_in(context: PowerContext, domain_id: PowerDomainId) -> Fallback | None:
    config = context.all_domain_configs.get(domain_id)
    return None if config is None else config.fallback


def _budget_in(context: PowerContext, domain_id: PowerDomainId) -> Budget | None:
    present = context.divided_domains.get(domain_id) or context.domain_configs.get(domain_id)
    return None if present is None else budget_of(present)


def _plan_step(
    session: Session, context: PowerContext, change: SiteChange, budget: Budget | None
) -> Plan | None:
    """Return None for a step that is only a declaration."""
    key = change.domain_id
    name = domain_argument(change.domain_id)
    if change.action is Action.FIXED_RACK:
        # Unlike `plan_slot`, this works beside an unsupported agent, so that a cut can finish.
        load, watts = change.load
        _check_fixed_rack(context, load, watts)
        slots = (fixed_slot(domain_argument(load), watts),)
        return plan_layout(session, context, ChangePrepared(domain_id=key, slots=slots))
    if change.action is Action.STATIC_LOAD:
        return plan_slot(session, name, *change.load, is_static=True, node=None, exists=None)
    if change.action is Action.FLOOR:
        return plan_slot(session, name, *change.load, is_static=False, node=None, exists=True)
    if change.action is Action.REMOVE_RACKS:
        return plan_departure(session, key, change.racks)
    if change.action in (Action.DIVIDE, Action.METERS, Action.END_CUT):
        return None
    if budget is not None:
        return _plan_budget(session, change, budget)
    if key in context.divided_domains:
        return None
    compare_bounds(
        session, context, Planned(domain_id=key, action=f"removing {key}", lifts=tuple(Kind))
    )
    return budgets.plan_budget_removal(session, name)


def _declaration(change: SiteChange) -> Declaration:
    watts, peak_watts = change.after or (0, None)
    return Declaration(
        domain_id=change.domain_id,
        budget_watts=watts,
        peak_watts=peak_watts,
        parts=change.parts,
        meters=change.meters,
        ends_cut=change.ends_cut,
    )


def _check_fixed_rack(context: PowerContext, name: str, watts: int) -> None:
    rack = context.domain_configs.get(PowerDomainId(name))
    if rack is None or rack.limit_watts > watts:
        raise LogChanged(
            f"the budget of {name} is not within {watts_text(watts)} yet; run this again"
        )


def _plan_budget(session: Session, change: SiteChange, budget: Budget) -> Plan:
    name = domain_argument(change.domain_id)
    watts, peak_watts = budget
    if change.action in (Action.CREATE_DOMAIN, Action.CHANGE_RACKS) and change.racks:
        return plan_domain(
            session,
            name,
            change.racks,
            watts,
            peak_watts=peak_watts,
            if_changed=True,
            keep_cut=False,
            fixed=change.fixed,
            may_leave=True,
        )
    return budgets.plan_budget(
        session, name, watts, peak_watts=peak_watts, if_changed=True, keep_cut=False, min_nodes=0
    )


def _wait_for_bounds(run: Run, domain_ids: Iterable[PowerDomainId], progress: str) -> None:
    """Wait until the caps of each domain are within its budget. A failed node need not answer."""
    configs = domain_configs_of(run.session.read_log().log)
    keys = (key for key in dict.fromkeys(domain_ids) if key in configs)
    run.wait_for(
        # A new node keeps its phase at grade C until it has a slot, which may need a later raise.
        *(BudgetGoal(key, configs[key].version.sequence, is_circuit_domain(key)) for key in keys),
        summary="changed budgets hold",
        seconds=max(run.timeout_seconds, run.step_timeout_seconds),
        failure=f"{progress}, but only {{}}. Apply the file again to go on",
    )


def plan_site(
    session: Session, site: Site, *, undo_cuts: bool, prune: bool, has_racks: bool = True
) -> SitePlan:
    """Plan a site. Without `has_racks`, another signer creates and changes the racks."""
    context = fetch_context(session)
    keys = session.keys.operator_keys
    site, rating_warnings = within_signed_ratings(context, site, prune=prune)

    def within_cuts(config: DomainConfig, budget: Budget) -> Budget:
        signer = keys.operator if keys else None
        return Budget(*within_cut(*budget, config=config, log=context.log.log, signer=signer))

    state = SiteState(
        configs=context.all_domain_configs,
        divided=context.divided_domains,
        racks={
            key: _whole_racks(context, config) for key, config in context.all_domain_configs.items()
        },
        machines=context.machines,
        rack_layouts=_rack_layouts(session, context, site),
        within_cut=lambda config, budget: budget if undo_cuts else within_cuts(config, budget),
        is_cut=lambda config: within_cuts(config, _NO_BUDGET) != _NO_BUDGET,
        fallback_ceiling=partial(fallback_ceiling, log=context.log.log),
        undo_cuts=undo_cuts,
    )

    # Compare the file with the log: first the racks' wiring, then the domains.
    wiring = plan_site_wiring(
        session, context, site, state, prune=prune, is_unattended=not has_racks
    )
    site = {**site, **wiring.existing}
    with budgets.explaining_floors(session, context):
        changes, warnings = compare_site(site, state, prune=prune)
    changes = [change for change in changes if has_racks or not is_rack_domain(change.domain_id)]

    # Check the whole plan now, so that it does not fail after some records are signed.
    if not all(_is_cut(context, change) for change in (*changes, *wiring.changes)):
        require_supported_agents(context.machines)
    plans = _planned_domains(context, site, state, changes)
    warnings += _compare_all_bounds(session, context, site, plans.values())
    raise_if_any(first_errors(_refusals(session, context, site, changes)))
    warnings += _fallback_warnings(session, context, site, changes, plans)
    warnings += (*rating_warnings, *wiring.warnings)
    if removed := [change.domain_id for change in changes if change.action is Action.REMOVE]:
        warnings += check_release(session, context, removed)
    for change in changes:
        if change.layout and change.after and change.action is not Action.LOWER:
            slots = change.layout.slots
            noun = domain_kind(change.domain_id)
            notes = oversized_notes(change.after.watts, slots, context.machines, noun)
            warnings += (f"{name_in_file(change.domain_id)}: {line}" for line in notes)
    changes = in_order((change.stage, change) for change in (*changes, *wiring.changes))
    racks = _changing_racks(context, site, changes) - wiring.failed_racks
    if racks and not changes:  # an interrupted run has signed all but its last record
        first = rack_domain_id(min(racks))
        # The earlier run may not have waited for its bounds, so this step comes after the waits.
        changes.append(
            SiteChange(
                action=Action.WIRING,
                domain_id=first,
                racks=(*sorted(racks),),
                wiring_stage=Stage.LATE,
            )
        )
    return SitePlan(
        changing_racks=racks,
        steps=tuple(map(describe, changes)),
        warnings=(*context.warnings, *dict.fromkeys(warnings)),
        log_heads=log_heads(context.log),
        context=context,
        site={**site, **wiring.created},
        changes=tuple(changes),
    )


def _is_cut(context: PowerContext, change: SiteChange) -> bool:
    """Whether a change only lowers a budget or a fallback."""
    if change.action is Action.FALLBACK:
        return not is_raised(_fallback_in(context, change.domain_id), change.fallback)
    if change.action is Action.FIXED_RACK:  # this follows the rack's budget, which is checked
        return True
    if change.action is Action.DIVIDE and change.before and change.after:
        has_same_parts = set(change.parts) == set(context.divided_domains[change.domain_id].parts)
        return has_same_parts and change.after.at_most(change.before) == change.after
    return change.action is Action.LOWER


def _changing_racks(
    context: PowerContext, site: Site, changes: Sequence[SiteChange]
) -> frozenset[str]:
    """Return the racks that several changes concern, and those that an earlier run left open."""
    racks = {rack for domain in site.values() for rack in domain.racks}
    racks &= changing_racks(context.log.log)
    for change in changes if len(changes) > 1 else ():
        racks.update(change.racks)
        if change.domain_id in site:
            racks.update(site[change.domain_id].racks)
        if config := context.domain_configs.get(change.domain_id):
            racks.update(racks_in(config, context.machines))
    return frozenset(racks)


def _fallback_warnings(
    session: Session,
    context: PowerContext,
    site: Site,
    changes: Sequence[SiteChange],
    plans: Mapping[PowerDomainId, Planned],
) -> list[str]:
    """Check the feeds of each new fallback, and warn of a raise far above an existing one."""
    warnings = list[str]()
    errors = list[str]()
    changed = {change.domain_id for change in changes if change.action is Action.FALLBACK}
    raised = {change.domain_id for change in changes if change.action is Action.RAISE} - changed
    maxima = maxima_of(context.machines)
    for key, domain in site.items():
        config = context.all_domain_configs.get(key)
        notes = list[str]()
        if (fallback := domain.fallback or (config and config.fallback)) and fallback.follows:
            continue  # the warnings of its rack or busway cover a circuit
        if domain.fallback and key in changed:
            racks = domain.racks or {
                node.rack for node in context.machines if node.name in domain.nodes
            }
            try:
                notes = check_feeds(
                    session, context, key, racks, domain.fallback, domain.limit_watts
                )
            except PowerCommandError as error:
                errors += map(domain.problem, error.lines)
            planned = plans[key]
            if planned.fallback and planned.layout:
                notes.append(
                    absence_note(planned.fallback, domain.limit_watts, planned.layout, maxima)
                )
        elif config and config.fallback and key in raised:
            notes += fallback_notes(config.fallback, domain.limit_watts, {})
            if (layout := plans[key].layout) and config.fallback.watts < domain.limit_watts:
                notes.append(absence_note(config.fallback, domain.limit_watts, layout, maxima))
        warnings += (f"{domain.name}: {line}" for line in notes)
    raise_if_any(first_errors(errors))
    return warnings


def _planned_domains(
    context: PowerContext, site: Site, state: SiteState, changes: Sequence[SiteChange]
) -> dict[PowerDomainId, Planned]:
    """Sum up what the changes do to each domain."""
    by_domain: dict[PowerDomainId, list[SiteChange]] = defaultdict(list)
    for change in changes:
        by_domain[change.domain_id].append(change)
    return {key: _planned(context, site, state, steps) for key, steps in by_domain.items()}


def _planned(
    context: PowerContext, site: Site, state: SiteState, steps: Sequence[SiteChange]
) -> Planned:
    """Combine the steps of one domain into its planned state, for the comparison of bounds.

    `lifts` are the kinds of bound that the steps remove, and `action` describes the step that does
    so. `cuts` are the bounds that someone has lowered outside the file.
    """
    key = steps[0].domain_id
    config = context.domain_configs.get(key)
    layout = next((step.layout for step in steps if step.layout), config.layout if config else None)
    fallback = None
    action = ""
    lifts: tuple[Kind, ...] = ()
    for step in steps:
        if step.action is Action.FLOOR and layout is not None:
            name, floor_watts = step.load
            slot = Slot(name=name, floor_watts=floor_watts)
            layout = layout.applying(ChangePrepared(domain_id=key, slots=(slot,)))
        elif step.action is Action.FALLBACK and step.fallback:
            fallback = step.fallback
        elif step.action is Action.FALLBACK and not lifts:
            action = _PRUNING
            lifts = (Kind.FALLBACK,)
        elif step.action is Action.REMOVE:
            action = f"removing {key}"
            lifts = tuple(Kind)
        elif (
            step.action is Action.REMOVE_RACKS
            and config
            and not has_left(context, config, step.racks)
        ):
            action = f"taking {shortened_list(step.racks)} out of {key}"
            lifts = tuple(Kind)
    cuts = []
    if config and lifts:
        wanted = budget_of(site[key]) if key in site else _NO_BUDGET
        if state.within_cut(config, wanted) != wanted:
            cuts.append(Kind.CUT)
        if not state.undo_cuts and state.fallback_ceiling(config) < WATTS_MAX:
            cuts.append(Kind.FALLBACK)
    return Planned(
        domain_id=key, action=action, lifts=lifts, layout=layout, fallback=fallback, cuts=cuts
    )


def _compare_all_bounds(
    session: Session, context: PowerContext, site: Site, plans: Iterable[Planned]
) -> list[str]:
    """Return the warnings of all domains, or raise `PowerCommandError` with their refusals."""
    warnings: list[str] = []
    errors: list[str] = []
    for planned in plans:
        try:
            warnings += compare_bounds(session, context, planned)
        except PowerCommandError as error:
            declared = site.get(planned.domain_id)
            errors += map(declared.problem, error.lines) if declared else error.lines
    raise_if_any(first_errors(errors))
    return warnings


def _whole_racks(context: PowerContext, config: DomainConfig) -> tuple[str, ...]:
    """Return a domain's racks, without those whose admission was interrupted."""
    if is_rack_domain(config.domain_id):
        return (domain_argument(config.domain_id),)
    members = {slot.node_id for slot in config.slots}
    return tuple(
        name
        for name in sorted(racks_in(config, context.machines))
        if (rack := context.domain_configs.get(rack_domain_id(name))) is None
        or members.issuperset(rack.holders)
    )


def next_nested_plan(session: Session, context: PowerContext, site: Site) -> Plan:
    """Plan the next change above racks, for a signer that keeps the racks themselves.

    A node or static load that a rack has gained comes first.
    """
    configs = context.domain_configs
    for rack in (configs[key] for key in site if is_rack_domain(key)):
        name = domain_argument(rack.domain_id)
        for above in domains_above(name, configs.values(), context.machines):
            for slot in rack.slots:
                nested = nested_slot_name(name, slot.name)
                slot_above = above.layout.slot(nested)
                if slot.is_static and (
                    slot_above is None or slot_above.floor_watts < slot.floor_watts
                ):
                    return plan_slot(
                        session,
                        above.domain_id,
                        nested,
                        slot.floor_watts,
                        is_static=True,
                        node=None,
                        exists=None,
                    )
                node_id = slot.node_id
                if node_id and node_id in rack.holders and not has_joined(above, node_id):
                    return plan_join(session, node_id.hex(), slot.name, None, None)
    return plan_site(session, site, undo_cuts=False, prune=False, has_racks=False)


def _rack_layouts(
    session: Session, context: PowerContext, site: Site
) -> dict[PowerDomainId, Layout]:
    layouts = {}
    unknown = []
    errors = list[str]()
    for rack in (domain for domain in site.values() if is_rack_domain(domain.domain_id)):
        if config := context.all_domain_configs.get(rack.domain_id):
            layouts[rack.domain_id] = occupied_layout(config)
        elif rack.racks[0] not in context.racks:
            unknown.append(rack.problem("no node is in this rack; fix the name, or join its nodes"))
        else:
            try:
                layouts[rack.domain_id] = _first_layout(session, rack)
            except EsnodeError as error:
                errors.append(rack.problem(str(error)))
    raise_if_any(first_errors([*unknown, *errors]), is_usage=bool(unknown))
    return layouts


@translated()
def _first_layout(session: Session, rack: SiteDomain) -> Layout:
    plan = budgets.plan_budget(
        session,
        rack.racks[0],
        rack.budget_watts,
        peak_watts=rack.peak_watts,
        if_changed=True,
        keep_cut=False,
        min_nodes=0,
    )
    if not isinstance(plan, budgets.FirstBudgetPlan):
        raise LogChanged("another command has just created its budget; run this again")
    return Layout(margin_ppm=plan.effect.genesis.margin_ppm, slots=plan.effect.genesis.slots)


def _refusals(
    session: Session, context: PowerContext, site: Site, changes: Sequence[SiteChange]
) -> Iterator[str]:
    """Try each step that does not depend on an earlier one, so that none fails half-way."""
    lowered = {change.domain_id for change in changes if change.action is Action.LOWER}
    pending = {key for key, config in context.domain_configs.items() if config.layout.pending}
    divided = context.divided_domains
    reshaped: set[PowerDomainId] = set()
    for change in changes:
        racks = {*change.racks, *(site[change.domain_id].racks if change.domain_id in site else ())}
        if config := context.domain_configs.get(change.domain_id):
            racks.update(racks_in(config, context.machines))
        involved = {change.domain_id, *map(rack_domain_id, racks)}
        # An earlier step may finish what an interrupted run has left pending.
        is_resumed = involved & pending and involved & reshaped
        if change.action in (
            Action.STATIC_LOAD,
            Action.FLOOR,
            Action.CHANGE_RACKS,
            Action.FIXED_RACK,
        ):
            reshaped.add(change.domain_id)
        if is_resumed:
            continue
        # A budget can be tried now only if the domains that it builds on exist, and no earlier step
        # has to lower a budget first.
        needed = [rack_domain_id(rack) for rack in change.racks]
        if change.action is Action.CHANGE_RACKS:
            needed.append(change.domain_id)
        is_ready = change.layout is not None and all(
            key in context.domain_configs for key in needed
        )
        is_in_division = change.action is Action.RAISE and divided
        is_dependent = change.is_late or not lowered.isdisjoint(map(rack_domain_id, change.fixed))
        try:
            with translated():
                if (
                    change.action is Action.REMOVE_RACKS
                    and change.domain_id in context.domain_configs
                ):
                    plan_departure(session, change.domain_id, change.racks)
                elif is_in_division:
                    check_majority(session, context, change.domain_id)
                elif change.after and is_ready and not is_dependent:
                    _plan_budget(session, change, change.after)
        except EsnodeError as error:
            yield site[change.domain_id].problem(str(error))


def describe(change: SiteChange) -> str:
    """Return a step as one line."""
    if change.wiring_step is not None:
        return change.wiring_step.line
    name = name_in_file(change.domain_id)
    before = budget_text(*change.before) if change.before else ""
    after = budget_text(*change.after) if change.after else ""
    racks = shortened_list(change.racks, 8)
    racks_suffix = f": {racks}" if racks else ""
    load, watts = change.load
    return {
        Action.FALLBACK: f"set the fallback of {name} to {change.fallback or 'none'}",
        Action.CREATE_RACK: f"create a budget of {after} for {name}",
        Action.LOWER: f"lower {name} from {before} to {after}",
        Action.FLOOR: f"set the floor of {load} in {name} to {watts_text(watts)}",
        Action.STATIC_LOAD: f"reserve {watts_text(watts)} in {name} for {load}",
        Action.CREATE_DOMAIN: f"create a budget of {after} for {name}{racks_suffix}",
        Action.CHANGE_RACKS: f"change the racks of {name} to {racks}",
        Action.METERS: f"set the meters of {name} to {shortened_list(change.meters or ['none'])}",
        Action.FIXED_RACK: f"count {domain_argument(load)} in {name} as {watts_text(watts)}",
        Action.REMOVE_RACKS: f"take {racks} out of {name}",
        Action.DIVIDE: f"divide {after} of {name} among its {len(change.parts)} parts",
        Action.RAISE: f"raise {name} from {before} to {after}",
        Action.WIRING: f"end the interrupted change of {racks}",
        Action.END_CUT: f"end any cut of {name} at {after}",
        Action.REMOVE: f"remove the budget of {name}, {before}",
    }[change.action]

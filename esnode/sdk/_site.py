"""Makes the cluster's budgets match a site file.

Each step is planned again just before it is signed, and a new plan starts from the log. So an
interrupted run is resumed by applying the same file.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial

from cluster.rack.declarations import Declaration, encode_declaration, leaves_of
from cluster.rack.domain_ids import domain_argument, is_rack_domain, rack_domain_id
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.ledger.layout import Layout
from cluster.rack.ledger.nesting import nested_slot_name
from cluster.rack.units import PowerDomainId
from esnode.inputs.errors import first_errors
from esnode.power.admin.budgets import oversized_notes
from esnode.power.admin.cuts import within_cut
from esnode.power.admin.errors import raise_if_any
from esnode.power.admin.nested_domains import domains_above, racks_in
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
from esnode.sdk import _budgets
from esnode.sdk._context import PowerContext, fetch_context, read_domain_power
from esnode.sdk._domains import plan_domain
from esnode.sdk._errors import EsnodeError, LogChanged, TimedOut, translated
from esnode.sdk._log import log_heads
from esnode.sdk._members import plan_join
from esnode.sdk._plan import Plan, Run
from esnode.sdk._session import Session
from esnode.sdk._slots import plan_slot
from esnode.sdk._text import budget_text, sentence_list

_LOOSENING = (Action.DIVIDE, Action.RAISE, Action.CHANGE_RACKS, Action.REMOVE)


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class SitePlan(Plan):
    """The changes that a site file requires, in order."""

    context: PowerContext
    site: Site
    changes: tuple[SiteChange, ...]

    def _execute(self, run: Run) -> bool:
        pairs = list(enumerate(self.changes))
        for number, change in (pair for pair in pairs if pair[1].action not in _LOOSENING):
            run.once(f"step {number}", partial(self._apply, run, change))
        if any(change.action in _LOOSENING for change in self.changes):
            _wait_for_bounds(run, self._bounds_before_raising(), "nothing was raised")
        for number, change in (pair for pair in pairs if pair[1].action in _LOOSENING):
            run.once(f"step {number}", partial(self._apply, run, change))
        if run.timeout_seconds:
            changed = (one.domain_id for one in self.changes if one.layout is not None)
            _wait_for_bounds(run, changed, "every change is signed")
        return self._confirm(run)

    def _confirm(self, run: Run) -> bool:
        """Check the whole site, since an earlier run may have ended before its nodes followed."""
        observed: list[str] = []

        def check() -> tuple[bool, str]:
            status = run.session.status()
            known = {one["id"]: one for one in status.get("domains", ())}
            for rack in status["racks"]:
                known[rack_domain_id(rack["id"])] = rack.get("domain") or rack["power"]
            states = [(one.name, known.get(key, {})) for key, one in self.site.items()]
            observed[:] = [name for name, state in states if state.get("is_shadow")]
            names = [name for name, state in states if state.get("grade") not in ("A", "B")]
            line = f"{len(states) - len(names)} of {len(states)} budgets are enforced"
            waiting = [name for name in names if name not in observed]
            return not waiting, line + f"; waiting for {', '.join(waiting[:4])}" * bool(waiting)

        failure = "the budgets match the file, but are not all enforced"
        is_confirmed = run.confirm(check, failure, "see `esnode power site status`")
        if observed:
            run.session.note(f"in shadow mode, and so not enforced: {', '.join(observed[:8])}")
        return is_confirmed and not observed

    def _bounds_before_raising(self) -> Iterator[PowerDomainId]:
        """Yield what this plan tightens, and whatever an interrupted one may have tightened."""
        changed = {change.domain_id for change in self.changes}
        for change in self.changes:
            if change.action not in _LOOSENING:
                yield change.domain_id
        divided = dict(self.context.divided_domains)
        for one in (change for change in self.changes if change.parts):
            divided[one.domain_id] = _declaration(one)
        for domain_id in divided:
            leaves = leaves_of(domain_id, divided)
            yield from leaves if changed & {domain_id, *leaves} else ()

    def _apply(self, run: Run, change: SiteChange) -> None:
        session, name, after = run.session, domain_argument(change.domain_id), change.after
        session.report("status", describe(change))
        context = fetch_context(session)
        present = context.divided_domains.get(change.domain_id)
        present_budget = present or context.domain_configs.get(change.domain_id)
        if change.before and (present_budget and budget_of(present_budget)) not in (
            change.before,
            after,
        ):
            raise LogChanged(f"the budget of {name} changed since the preview; run this again")
        if change.action is Action.STATIC_LOAD:
            step: Plan = plan_slot(
                session, name, *change.load, is_static=True, node=None, exists=None
            )
        elif change.action is Action.DIVIDE or (present is not None and after is None):
            run.append(f"divide {name}", encode_declaration(_declaration(change)))
            return
        elif after is None:
            step = _budgets.plan_budget_removal(session, name)
        else:
            if change.action is Action.LOWER:
                declaration = encode_declaration(_declaration(change))
                run.append(f"declare {name}", declaration, is_last=False)
            step = _plan_budget(session, change, after)
        # Enforcement is awaited later, for all domains at once and despite failed nodes.
        inner = Run(session, 0, run.step_timeout_seconds, run.poll_seconds)
        try:
            inner.execute(step)
        finally:
            run.records += inner.records


def _declaration(change: SiteChange) -> Declaration:
    watts, peak_watts = change.after or (0, None)
    return Declaration(
        domain_id=change.domain_id, budget_watts=watts, peak_watts=peak_watts, parts=change.parts
    )


def _plan_budget(session: Session, change: SiteChange, budget: Budget) -> Plan:
    name, (watts, peak_watts) = domain_argument(change.domain_id), budget
    if change.action in (Action.CREATE_DOMAIN, Action.CHANGE_RACKS) and change.racks:
        return plan_domain(
            session,
            name,
            change.racks,
            watts,
            peak_watts=peak_watts,
            if_changed=True,
            keep_cut=False,
        )
    return _budgets.plan_budget(
        session, name, watts, peak_watts=peak_watts, if_changed=True, keep_cut=False, min_nodes=0
    )


def _wait_for_bounds(run: Run, domain_ids: Iterable[PowerDomainId], so_far: str) -> None:
    """Wait until the caps of each domain are within its budget. A failed node need not answer."""
    context = fetch_context(run.session)
    waiting = {one: "" for one in domain_ids if one in context.domain_configs}
    if not (count := len(waiting)):
        return

    def check() -> tuple[bool, str]:
        for domain_id in list(waiting):
            waiting[domain_id] = _why_unbounded(run.session, context, domain_id)
            if not waiting[domain_id]:
                del waiting[domain_id]
        first = (f"; {name_in_file(key)}: {why}" for key, why in waiting.items())
        return (
            not waiting,
            f"{count - len(waiting)} of {count} changed budgets hold{next(first, '')}",
        )

    is_done, line = run.poll(check, max(run.timeout_seconds, run.step_timeout_seconds))
    if not is_done:
        raise TimedOut(f"{so_far}, but only {line}. Apply the file again to go on")


def _why_unbounded(session: Session, context: PowerContext, domain_id: PowerDomainId) -> str:
    config = context.domain_configs[domain_id]
    power = read_domain_power(session, context, domain_id)
    for domain in (one for one in power["currencies"] if one["currency"] == domain_id):
        if domain["version"] < config.version.sequence:
            break
        if domain.get("is_shadow"):
            return ""
        if domain["grade"] == "C":
            return str(domain["grade_reason"])
        # Below grade C, the others have made up for the last cap of each silent node.
        reachable = [slot for slot in domain["slots"] if slot["state"] != "silent"]
        is_done, line = _budgets.budget_progress(
            {"currencies": [{**domain, "slots": reachable}]}, domain_id, config.version.sequence - 1
        )
        return "" if is_done else line
    return "no node has reported the budget yet"


def plan_site(
    session: Session, site: Site, *, undo_cuts: bool, prune: bool, has_racks: bool = True
) -> SitePlan:
    """Plan a site. Without `has_racks`, another signer creates and changes the racks."""
    context = fetch_context(session)
    own = session.keys.operator_keys

    def allowed(config: DomainConfig, budget: Budget) -> Budget:
        signer = own.operator if own else None
        kept = within_cut(*budget, config=config, log=context.log.log, signer=signer)
        return budget if undo_cuts else Budget(*kept)

    state = SiteState(
        configs=context.all_domain_configs,
        divided=context.divided_domains,
        racks={key: _whole_racks(context, one) for key, one in context.all_domain_configs.items()},
        rack_layouts=_rack_layouts(session, context, site),
        within_cut=allowed,
    )
    changes, warnings = compare_site(site, state, prune=prune)
    changes = [one for one in changes if has_racks or not is_rack_domain(one.domain_id)]
    raise_if_any(first_errors(_refusals(session, context, site, changes)))
    for change in changes:
        if change.action is Action.REMOVE and change.domain_id in context.domain_configs:
            _budgets.check_not_frozen(context, context.domain_configs[change.domain_id])
        if change.layout and change.after and change.action is not Action.LOWER:
            notes = oversized_notes(change.after.watts, change.layout.slots, context.machines)
            warnings += (f"{name_in_file(change.domain_id)}: {line}" for line in notes)
    return SitePlan(
        steps=tuple(map(describe, changes)),
        warnings=(*context.warnings, *dict.fromkeys(warnings)),
        log_heads=log_heads(context.log),
        context=context,
        site=site,
        changes=tuple(changes),
    )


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
    for rack in (configs[one] for one in site if is_rack_domain(one)):
        name = domain_argument(rack.domain_id)
        for above in domains_above(name, configs.values(), context.machines):
            for slot in rack.slots:
                nested = nested_slot_name(name, slot.name)
                known = above.layout.slot(nested)
                if slot.is_static and (known is None or known.floor_watts < slot.floor_watts):
                    return plan_slot(
                        session, above.domain_id, nested, slot.floor_watts,
                        is_static=True, node=None, exists=None,
                    )  # fmt: skip
                node_id = slot.node_id
                if node_id and node_id in rack.holders and not above.has_slot(node_id):
                    return plan_join(session, node_id.hex(), slot.name, None, None)
    return plan_site(session, site, undo_cuts=False, prune=False, has_racks=False)


def _rack_layouts(
    session: Session, context: PowerContext, site: Site
) -> dict[PowerDomainId, Layout]:
    layouts, unknown, errors = {}, [], list[str]()
    for rack in (one for one in site.values() if is_rack_domain(one.domain_id)):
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
    plan = _budgets.plan_budget(
        session, rack.racks[0], rack.budget_watts, peak_watts=rack.peak_watts,
        if_changed=True, keep_cut=False, min_nodes=0,
    )  # fmt: skip
    if not isinstance(plan, _budgets.FirstBudgetPlan):
        raise LogChanged("another command has just created its budget; run this again")
    return Layout(margin_ppm=plan.effect.genesis.margin_ppm, slots=plan.effect.genesis.slots)


def _refusals(
    session: Session, context: PowerContext, site: Site, changes: Iterable[SiteChange]
) -> Iterator[str]:
    """Try each step that does not depend on an earlier one, so that none fails half-way."""
    for change in changes:
        names = (rack_domain_id(rack) for rack in change.racks)
        is_ready = change.layout is not None and all(one in context.domain_configs for one in names)
        is_in_division = change.action is Action.RAISE and context.divided_domains
        if change.after is None or not is_ready or is_in_division:
            continue
        try:
            with translated():
                _plan_budget(session, change, change.after)
        except EsnodeError as error:
            yield site[change.domain_id].problem(str(error))


def describe(change: SiteChange) -> str:
    """Return a step as one line."""
    name = name_in_file(change.domain_id)
    before, after = (budget_text(*one) if one else "" for one in (change.before, change.after))
    racks = sentence_list(change.racks) if len(change.racks) < 9 else f"{len(change.racks)} racks"
    return {
        Action.CREATE_RACK: f"create a budget of {after} for {name}",
        Action.LOWER: f"lower {name} from {before} to {after}",
        Action.STATIC_LOAD: f"reserve {change.load[1]:,} W in {name} for {change.load[0]}",
        Action.CREATE_DOMAIN: f"create a budget of {after} for {name}" + f": {racks}" * bool(racks),
        Action.CHANGE_RACKS: f"change the racks of {name} to {racks}",
        Action.DIVIDE: f"divide {after} of {name} among its {len(change.parts)} parts",
        Action.RAISE: f"raise {name} from {before} to {after}",
        Action.REMOVE: f"remove the budget of {name}, {before}",
    }[change.action]

"""Creates, changes and removes power budgets."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from cluster.base.structs import replace
from cluster.rack.declarations import Declaration
from cluster.rack.domain_ids import domain_argument, is_rack_domain, rack_domain_id
from cluster.rack.freeze import active_freezes, freeze_of
from cluster.rack.ledger.commands import BudgetSet, PowerCommand
from cluster.rack.ledger.domain_config import DomainConfig, domain_configs_of
from cluster.rack.units import WATTS_MAX, PowerDomainId
from esnode.power.admin import budgets
from esnode.power.admin.budgets import BudgetPlan
from esnode.power.admin.cuts import cut_advice, within_cut
from esnode.power.admin.genesis import GenesisPlan, plan_genesis
from esnode.power.admin.genesis_file import RackSpec
from esnode.power.admin.inventory import InventoryNode, find_domain, read_domains
from esnode.power.admin.peaks import check_peak, check_peak_range
from esnode.power.admin.proposal import propose, read_local_bounds
from esnode.power.admin.removal import plan_removal
from esnode.power.site.divisions import check_divisions
from esnode.sdk._context import (
    PowerContext,
    fetch_context,
    poll_context,
    read_domain_power,
    read_first_power,
)
from esnode.sdk._errors import InvalidRequest, LogChanged, Rejected
from esnode.sdk._log import VerifiedLog, log_heads
from esnode.sdk._plan import Plan, Run
from esnode.sdk._session import Session
from esnode.sdk._text import ENFORCED, budget_text, parked_warnings


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class FirstBudgetPlan(Plan):
    """The first budget of a power domain."""

    context: PowerContext
    effect: GenesisPlan
    peak_watts: int | None = None

    def _execute(self, run: Run) -> bool:
        command, session = self.effect.genesis, run.session
        domain_id, watts = command.domain_id, command.budget_watts
        run.append_power("create", command, self.context, is_last=self.peak_watts is None)
        if self.peak_watts is None and not run.timeout_seconds:
            return False
        context = fetch_context(session)
        if self.peak_watts is not None:  # if interrupted here, the rack has the stricter budget
            if not run.accepted_record("peak", context.log):
                _check_current(context.log, domain_id, watts, None)
            peak = BudgetSet(currency=domain_id, budget_watts=watts, peak_watts=self.peak_watts)
            run.append_power("peak", peak, context)
        return _confirm(
            run,
            context,
            domain_id,
            watts,
            self.peak_watts,
            partial(enforcement, currency=domain_id),
        )


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class BudgetChangePlan(Plan):
    """A new value for an existing or removed budget."""

    context: PowerContext
    config: DomainConfig
    watts: int
    peak_watts: int | None
    effect: BudgetPlan | None
    """None if the budget has this value already."""

    def _execute(self, run: Run) -> bool:
        domain_id, version = self.config.domain_id, self.config.version.sequence
        if self.effect is None:
            version -= 1
        else:
            run.append_power("budget", self.effect.command, self.context)
        progress = partial(budget_progress, currency=domain_id, before=version)
        if self.config.is_removed:
            progress = partial(enforcement, currency=domain_id)
        return _confirm(run, self.context, domain_id, self.watts, self.peak_watts, progress)


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class BudgetRemovalPlan(Plan):
    """The removal of a budget."""

    context: PowerContext
    config: DomainConfig
    command: PowerCommand | None
    """None if the budget is removed already."""
    notes: tuple[str, ...] = ()

    def _execute(self, run: Run) -> bool:
        if self.command is not None:
            run.append_power("remove", self.command, self.context)
        return False


def plan_budget(
    session: Session,
    rack: str,
    watts: int,
    *,
    peak_watts: int | None,
    if_changed: bool,
    keep_cut: bool,
    min_nodes: int,
) -> FirstBudgetPlan | BudgetChangePlan:
    """Plan a budget, which is created if the rack has none."""
    if watts == WATTS_MAX:
        raise InvalidRequest(f"{WATTS_MAX:,} W means no budget; use `esnode power budget remove`")
    context = fetch_context(session)
    rack = _ledger_name(context, rack)
    name = domain_argument(rack)
    if peak_watts is not None:
        check_peak_range(name, watts, peak_watts)
        context = poll_context(session, context, partial(_has_peak_reports, name))
    power = context.power if peak_watts is None else _rack_report(session, context, name)
    if name in context.racks and rack_domain_id(name) not in context.all_domain_configs:
        return _plan_first_budget(session, context, name, watts, peak_watts, power, min_nodes)
    config = budgets.find_domain_config(rack, context.all_domain_configs, context.racks)
    cuts: list[str] = []
    effect = next_budget(
        session,
        context,
        config,
        watts,
        peak_watts,
        power=power,
        if_changed=if_changed,
        on_cut=cuts.append if keep_cut else None,
    )
    for line in cuts:
        session.note(line)
    if effect is None:
        watts, peak_watts = config.budget_watts, config.peak_watts
        steps, warnings = [], []
    else:
        watts, peak_watts = effect.new_watts, effect.command.peak_watts
        steps = [f"set the budget of {config.domain_id} to {budget_text(watts, peak_watts)}"]
        warnings = [*parked_warnings(effect.parked), *effect.notes]
    return BudgetChangePlan(
        steps=tuple(steps),
        warnings=(*context.warnings, *cuts, *warnings),
        log_heads=log_heads(context.log),
        context=context,
        config=config,
        watts=watts,
        peak_watts=peak_watts,
        effect=effect,
    )


def next_budget(
    session: Session,
    context: PowerContext,
    config: DomainConfig,
    watts: int,
    peak_watts: int | None,
    *,
    power: Mapping[str, Any],
    if_changed: bool,
    on_cut: Callable[[str], object] | None,
) -> BudgetPlan | None:
    """Assemble the record that changes a budget; None if none is needed.

    `power` is a node's power document. With `on_cut`, a budget that someone else lowered is not
    raised, and `on_cut` is told so.
    """
    requested, own = (watts, peak_watts), session.keys.operator_keys
    if on_cut is not None:
        watts, peak_watts = within_cut(
            *requested, config=config, log=context.log.log, signer=own.operator if own else None
        )
        if (watts, peak_watts) != requested:
            on_cut(cut_advice(config, *requested))
    is_same = (config.budget_watts, config.peak_watts) == (watts, peak_watts)
    ends = context.unsettled_ends(config.domain_id)
    if is_same and (
        on_cut is not None or (if_changed and config.version.is_unanimous and not ends)
    ):
        return None
    _check_divisions(context, config, watts, peak_watts)
    peak_notes = _peak_notes(context, config.domain_id, watts, peak_watts, power)
    effect = budgets.plan_budget(
        config,
        watts,
        known=find_domain(read_domains(power), config.domain_id),
        machines=context.machines,
        settles=ends if on_cut is None or config.version.is_unanimous else (),
        peak_watts=peak_watts,
    )
    return replace(effect, notes=(*effect.notes, *peak_notes))


def _ledger_name(context: PowerContext, text: str) -> str:
    """Resolve a name from the site file. A divided domain has no budget record of its own."""
    name = context.domain_name(text)
    if name in context.divided_domains:
        raise Rejected(
            f"{text} is divided among its parts; change it with `esnode power site apply`, or cut "
            "it for a while with `esnode power limit add`"
        )
    return name


def _check_divisions(
    context: PowerContext, config: DomainConfig, watts: int, peak_watts: int | None
) -> None:
    part = Declaration(domain_id=config.domain_id, budget_watts=watts, peak_watts=peak_watts)
    check_divisions(part, context.domain_configs, context.divided_domains)


def _peak_notes(
    context: PowerContext,
    domain_id: PowerDomainId,
    watts: int,
    peak_watts: int | None,
    power: Mapping[str, Any],
) -> tuple[str, ...]:
    if peak_watts is None:
        return ()
    support = power.get("peak_support", {})
    if not is_rack_domain(domain_id):
        found = (one for one in power["currencies"] if one["currency"] == domain_id)
        support = next((one.get("nesting_support", {}) for one in found), {})
    return check_peak(
        domain_argument(domain_id),
        watts,
        peak_watts,
        config=context.all_domain_configs.get(domain_id),
        machines=context.machines,
        support=support,
    )


def _has_peak_reports(rack: str, context: PowerContext) -> bool:
    return context.power["rack"] != rack or all(
        node.node_id.hex() in context.power.get("peak_support", {})
        for node in context.machines
        if node.rack == rack and node.is_reporting
    )


def _rack_report(session: Session, context: PowerContext, rack: str) -> dict[str, Any]:
    """Return the power document of a node of the rack: only those know its agents' features."""
    if rack == context.power["rack"]:
        return context.power
    if ":" in rack:
        return read_domain_power(session, context, PowerDomainId(rack))
    nodes = (one for one in context.machines if one.rack == rack)
    return session.fetch(f"node of {rack}", lambda: read_first_power(session.endpoint, nodes))


def _plan_first_budget(
    session: Session,
    context: PowerContext,
    rack: str,
    watts: int,
    peak_watts: int | None,
    power: Mapping[str, Any],
    min_nodes: int,
) -> FirstBudgetPlan:
    """Plan the first budget of a rack from the figures that its nodes report."""

    def reporting(now: PowerContext) -> list[InventoryNode]:
        return [node for node in now.machines if node.rack == rack and node.is_reporting]

    peak_notes = _peak_notes(context, rack_domain_id(rack), watts, peak_watts, power)
    if (count := len(reporting(context))) < min_nodes:
        raise Rejected(
            f"only {count} of {min_nodes} nodes of rack {rack} are reporting; retry when "
            "the others have joined"
        )
    context = poll_context(
        session, context, lambda now: all(node.lowest_watts for node in reporting(now))
    )
    proposal = propose(rack, context.machines, read_local_bounds(context.power), budget_watts=watts)
    guessed = [slot for slot in proposal.slots if slot.machine.lowest_watts is None]
    if unknown := [slot.machine.name for slot in guessed if slot.machine.gpu_limit_watts is None]:
        raise Rejected(
            f"cannot propose a floor for {', '.join(unknown)}: no GPU power limits reported. Check "
            f"`esnode cluster status`, or edit the output of `esnode power create --propose "
            f"--rack {rack} --budget {watts}` and pass it to `esnode power create --file`"
        )
    notes = [f"the floor of {slot.machine.name} is an estimate: {slot.reason}" for slot in guessed]
    return plan_custom_budget(context, proposal.spec, peak_watts, notes=(*notes, *peak_notes))


def plan_custom_budget(
    context: PowerContext,
    spec: RackSpec,
    peak_watts: int | None = None,
    *,
    notes: Sequence[str] = (),
) -> FirstBudgetPlan:
    """Plan a first budget with the given slots, floors and shares."""
    effect = plan_genesis(spec, context.machines, context.all_domain_configs)
    effect = replace(effect, notes=(*effect.notes, *notes))
    domain_id, watts = effect.genesis.domain_id, effect.genesis.budget_watts
    steps = [f"create a budget of {watts:,} W for {domain_id}, with {len(effect.slots)} slots"]
    steps += [] if peak_watts is None else [f"set its peak to {peak_watts:,} W"]
    return FirstBudgetPlan(
        steps=tuple(steps),
        warnings=(*context.warnings, *effect.notes),
        log_heads=log_heads(context.log),
        context=context,
        effect=effect,
        peak_watts=peak_watts,
    )


def plan_budget_removal(session: Session, rack: str) -> BudgetRemovalPlan:
    """Plan the removal of a budget."""
    context = fetch_context(session)
    rack = _ledger_name(context, rack)
    config = budgets.find_domain_config(rack, context.all_domain_configs, context.racks)
    plan = partial(
        BudgetRemovalPlan, log_heads=log_heads(context.log), context=context, config=config
    )
    if config.is_removed:
        return plan(steps=(), command=None)
    _check_divisions(context, config, WATTS_MAX, None)
    check_not_frozen(context, config)
    power = _rack_report(session, context, domain_argument(rack))
    command, notes = plan_removal(
        config,
        machines=context.machines,
        support=power.get("peak_support", {}),
        settles=context.unsettled_ends(config.domain_id),
    )
    return plan(
        steps=(f"remove the budget of {config.domain_id}",),
        warnings=(*context.warnings, *notes),
        command=command,
        notes=tuple(notes),
    )


def check_not_frozen(context: PowerContext, config: DomainConfig, action: str = "") -> None:
    """Refuse to remove a budget, or to do `action`, if that would raise a frozen rack's limits."""
    holders, freezes = set(config.holders), active_freezes(context.log.log)
    racks = {node.rack for node in context.machines if node.node_id in holders}
    if is_rack_domain(config.domain_id):
        racks = {domain_argument(config.domain_id)}
    for rack in sorted(racks):
        if freeze_of(freezes, rack):
            whose = "its budget" if is_rack_domain(config.domain_id) else config.domain_id
            action = action or f"removing {whose}"
            raise Rejected(
                f"{rack} is frozen, and {action} would raise its GPU limits; "
                f"run `esnode cluster unfreeze --rack {rack}` first"
            )


def _confirm(
    run: Run,
    context: PowerContext,
    domain_id: PowerDomainId,
    watts: int,
    peak_watts: int | None,
    progress: Callable[[dict[str, Any]], tuple[bool, str]],
) -> bool:
    """Wait until the nodes enforce a budget, and check that it is still this one.

    Nodes in shadow mode are not waited for, and the result is then False.
    """
    is_shadow = False

    def check() -> tuple[bool, str]:
        nonlocal is_shadow
        power = read_domain_power(run.session, context, domain_id)
        is_done, line = progress(power)
        domain = {one["currency"]: one for one in power["currencies"]}.get(domain_id, {})
        is_shadow = _is_observed(domain, watts, peak_watts)
        if is_shadow and any(slot["state"] == "enforcing" for slot in domain["slots"]):
            count = line.partition(";")[0]
            return True, f"{count}; the others are in shadow mode, so the rack is unprotected"
        if is_shadow:
            return True, domain["grade_reason"]
        if is_done and domain.get("grade") == "C":
            return False, domain["grade_reason"]
        return is_done, line

    option = f" --rack {domain_argument(domain_id)}" if is_rack_domain(domain_id) else ""
    failure = "the budget is signed, but its enforcement is not confirmed yet"
    if not run.confirm(check, failure, f"see `esnode power status{option}`"):
        return False
    _check_current(run.session.read_log(), domain_id, watts, peak_watts)
    if is_shadow:
        run.session.note(
            f"`esnode power status{option}` and `esnode report` predict the budget's effect. To "
            'enforce it, restart each agent with power_control = "enforce"'
        )
    return not is_shadow


def _is_observed(domain: Mapping[str, Any], watts: int, peak_watts: int | None) -> bool:
    """Whether every node that is not in shadow mode has applied this budget."""
    return (
        bool(domain.get("is_shadow"))
        and (domain["budget_watts"], domain["peak_watts"]) == (watts, peak_watts)
        and not any(slot["is_behind"] for slot in domain["slots"])
    )


def _check_current(
    log: VerifiedLog, domain_id: PowerDomainId, watts: int, peak_watts: int | None
) -> None:
    config = domain_configs_of(log.log).get(domain_id)
    if config is None or (config.budget_watts, config.peak_watts) != (watts, peak_watts):
        now = "removed" if config is None else budget_text(config.budget_watts, config.peak_watts)
        raise LogChanged(
            f"another change replaced this one: the budget of {domain_id} is now {now}"
        )


def budget_progress(power: dict[str, Any], currency: str, before: int) -> tuple[bool, str]:
    """Return whether all nodes enforce a budget newer than `before`, and a progress line."""
    for domain in power["currencies"]:
        if domain["currency"] != currency:
            continue
        newest = domain["version"]
        if not isinstance(newest, int) or newest <= before:
            return False, "waiting for the agent to load the budget"
        uncapped = [slot for slot in domain["slots"] if slot["state"] == "missing"]
        slots = [
            slot for slot in domain["slots"] if isinstance(slot["version"], int) or slot in uncapped
        ]
        behind = [
            slot
            for slot in slots
            if slot in uncapped or slot["is_behind"] or slot["version"] < newest
        ]
        line = f"{len(slots) - len(behind)} of {len(slots)} nodes enforce the new budget"
        names = ", ".join(str(slot["node"] or slot["slot"]) for slot in behind[:4])
        return not behind, f"{line}; waiting for {names}" if behind else line
    return False, "the agent has not received the budget yet"


def enforcement(power: dict[str, Any], currency: PowerDomainId) -> tuple[bool, str]:
    """Return whether every slot is enforced, and a progress line."""
    for domain in power["currencies"]:
        if domain["currency"] == currency:
            waiting = [
                _describe_unenforced(slot)
                for slot in domain["slots"]
                if slot["state"] not in ENFORCED or slot.get("is_behind")
            ]
            total = len(domain["slots"])
            line = f"{total - len(waiting)} of {total} slots enforced"
            return not waiting, f"{line}; waiting for {', '.join(waiting[:4])}" if waiting else line
    return False, "waiting for the agent to load the budget"


def _describe_unenforced(slot: Mapping[str, Any]) -> str:
    state = "on an older budget" if slot["state"] in ENFORCED else slot["state"]
    return str(slot["slot"]) if state == "missing" else f"{slot['slot']} ({state})"

"""Creates, changes and removes power budgets.

Each `plan_*` function validates a request against a snapshot of the cluster (`PowerContext`), and
returns a plan. Applying the plan signs records for the operator log, and waits until the nodes
report that they enforce the budget. A plan's `effect` holds the record to sign and the figures for
its preview. The first budget record of a domain is called its *genesis*.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from cluster.base.structs import replace
from cluster.power.declarations import Declaration
from cluster.power.domain_ids import domain_argument, is_rack_domain, rack_domain_id
from cluster.power.ledger.commands import BudgetSet, GenesisCommand, PowerCommand
from cluster.power.ledger.domain_config import DomainConfig, domain_configs_of
from cluster.power.ledger.layout import Layout
from cluster.power.units import WATTS_MAX, PowerDomainId
from esnode.base.text import watts_text
from esnode.model.documents.rack_power import PowerDocument
from esnode.power.budgets import budgets
from esnode.power.budgets.budgets import BudgetPlan
from esnode.power.budgets.cuts import cut_advice, within_cut
from esnode.power.budgets.errors import FloorsDoNotFit, PowerCommandError
from esnode.power.budgets.genesis import GenesisPlan, plan_genesis
from esnode.power.budgets.genesis_file import RackSpec
from esnode.power.budgets.inventory import InventoryNode, find_domain, read_domains
from esnode.power.budgets.peaks import check_peak, check_peak_range
from esnode.power.budgets.proposal import propose, read_local_bounds
from esnode.power.budgets.removal import plan_removal
from esnode.power.budgets.unsupported_agents import require_supported_agents
from esnode.power.site.changes import Budget, budget_of, occupied_layout
from esnode.power.site.divisions import check_divisions
from esnode.power.wiring.domains import circuit_configs
from esnode.power.wiring.ids import is_circuit_domain
from esnode.sdk.base.context import (
    PowerContext,
    fetch_context,
    poll_context,
    read_any_node_power,
    read_domain_power,
    read_first_power,
)
from esnode.sdk.base.errors import InvalidRequest, LogChanged, Rejected
from esnode.sdk.base.log import VerifiedLog, log_heads
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.rollout import BudgetGoal
from esnode.sdk.base.session import Session
from esnode.sdk.base.text import budget_text, parked_warnings
from esnode.sdk.power.bounds import (
    Kind,
    Planned,
    check_division_holds,
    compare_bounds,
)
from esnode.sdk.power.fallback import PlanWithFallback
from esnode.sdk.power.release import check_release, confirm_release, nodes_to_confirm

if TYPE_CHECKING:
    from esnode.power.forecast.domain_part import Setting


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class FirstBudgetPlan(PlanWithFallback):
    """The first budget of a power domain."""

    context: PowerContext
    effect: GenesisPlan
    peak_watts: int | None = None

    def _domain(self) -> tuple[PowerDomainId, Layout]:
        genesis = self.effect.genesis
        return genesis.domain_id, Layout(margin_ppm=genesis.margin_ppm, slots=genesis.slots)

    def _execute(self, run: Run) -> bool:
        command = self.effect.genesis
        session = run.session
        domain_id = command.domain_id
        watts = command.budget_watts
        run.append_power("create", command, self.context, is_last=self.peak_watts is None)
        if self.peak_watts is not None:  # if interrupted here, the rack has the stricter budget
            context = fetch_context(session)
            if not run.accepted_record("peak", context.log):
                _check_current(context.log, domain_id, Budget(watts, None))
            peak = BudgetSet(domain_id=domain_id, budget_watts=watts, peak_watts=self.peak_watts)
            run.append_power("peak", peak, context)
        return _confirm(run, domain_id, Budget(watts, self.peak_watts), is_cut=True)


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class BudgetChangePlan(PlanWithFallback):
    """A new value for an existing or removed budget."""

    context: PowerContext
    config: DomainConfig
    watts: int
    peak_watts: int | None
    effect: BudgetPlan | None
    """None if the budget has this value already."""

    def _domain(self) -> tuple[PowerDomainId, Layout]:
        return self.config.domain_id, self.config.layout

    def _execute(self, run: Run) -> bool:
        if self.effect is not None:
            run.append_power("budget", self.effect.command, self.context)
        wanted = Budget(self.watts, self.peak_watts)
        present = budget_of(self.config)
        lower = wanted.at_most(present)
        # A change that lowers the budget and raises the peak, or the reverse, is neither.
        is_cut = lower == wanted
        is_raise = not is_cut and lower == present
        return _confirm(run, self.config.domain_id, wanted, is_cut=is_cut, is_raise=is_raise)


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class BudgetRemovalPlan(Plan):
    """The removal of a budget."""

    context: PowerContext
    config: DomainConfig
    command: PowerCommand | None
    """None if the budget is removed already."""
    notes: tuple[str, ...] = ()
    released_nodes: tuple[InventoryNode, ...] = ()
    """The reachable nodes whose release is awaited."""

    def _execute(self, run: Run) -> bool:
        if self.command is not None:
            run.append_power("remove", self.command, self.context)
        return confirm_release(run, self.released_nodes)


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
        raise InvalidRequest(
            f"{watts_text(WATTS_MAX)} means no budget; use `esnode power budget remove`"
        )
    context = fetch_context(session)
    rack = _resolve_domain_name(context, rack)
    name = domain_argument(rack)
    if peak_watts is not None:
        check_peak_range(name, watts, peak_watts)
    if name in context.racks and rack_domain_id(name) not in context.all_domain_configs:
        return _plan_first_budget(session, context, name, watts, peak_watts, min_nodes)
    power = context.power if peak_watts is None else _rack_report(session, context, name)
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
        watts = config.budget_watts
        peak_watts = config.peak_watts
        steps = []
        warnings = []
    else:
        watts = effect.new_watts
        peak_watts = effect.command.peak_watts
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


def planned_setting(
    plan: FirstBudgetPlan | BudgetChangePlan,
) -> "tuple[GenesisCommand | DomainConfig, Setting]":
    """Return the domain of a budget plan, and the budget that it would have."""
    from esnode.power.forecast.domain_part import Setting

    fallback = plan.fallback.after if plan.fallback else None
    if isinstance(plan, FirstBudgetPlan):
        genesis = plan.effect.genesis
        _, layout = plan._domain()
        setting = Setting(layout, genesis.budget_watts, plan.peak_watts)
        return genesis, setting.with_fallback(fallback)
    setting = Setting(occupied_layout(plan.config), plan.watts, plan.peak_watts)
    return plan.config, setting.with_fallback(fallback)


def next_budget(
    session: Session,
    context: PowerContext,
    config: DomainConfig,
    watts: int,
    peak_watts: int | None,
    *,
    power: PowerDocument,
    if_changed: bool,
    on_cut: Callable[[str], object] | None,
) -> BudgetPlan | None:
    """Assemble the record that changes a budget; None if none is needed.

    `power` is a node's power document. With `on_cut`, a budget that someone else lowered is not
    raised, and `on_cut` is told so.
    """
    requested = (watts, peak_watts)
    if on_cut is not None:
        keys = session.keys.operator_keys
        watts, peak_watts = within_cut(
            *requested, config=config, log=context.log.log, signer=keys.operator if keys else None
        )
        if (watts, peak_watts) != requested:
            on_cut(cut_advice(config, *requested))
    is_same = (config.budget_watts, config.peak_watts) == (watts, peak_watts)
    unsettled_ends = context.unsettled_ends(config.domain_id)
    # Signing the same value again still settles a disputed budget or a fork of the log.
    is_settled = config.version.is_unanimous and not unsettled_ends
    if is_same and (on_cut is not None or (if_changed and is_settled)):
        return None
    is_raise = watts > config.budget_watts or (peak_watts or watts) > config.limit_watts
    if is_raise or config.is_removed:
        require_supported_agents(context.machines)
    _check_divisions(context, config, watts, peak_watts)
    if is_raise:
        check_division_holds(session, context, config)
    peak_notes = _peak_notes(context, config.domain_id, watts, peak_watts)
    with explaining_floors(session, context, config):
        effect = budgets.plan_budget(
            config,
            watts,
            domain=find_domain(read_domains(power), config.domain_id),
            machines=context.machines,
            settles=unsettled_ends if on_cut is None or config.version.is_unanimous else (),
            peak_watts=peak_watts,
        )
    return replace(effect, notes=(*effect.notes, *peak_notes))


@contextmanager
def explaining_floors(
    session: Session, context: PowerContext, config: DomainConfig | None = None
) -> Iterator[None]:
    """Add the parts of the nodes' floors to the refusal of a budget that is too low."""
    try:
        yield
    except FloorsDoNotFit as error:
        from esnode.sdk.forecast import demand, floor_notes

        nodes = [node for node in context.machines if node.node_id in error.node_ids]
        readings = demand.read_demand(session.endpoint, session.endpoint, nodes)
        raise PowerCommandError(*error.lines, *floor_notes.floor_lines(readings, config)) from None


def _resolve_domain_name(context: PowerContext, text: str) -> str:
    """Return the domain that `text` names, which may be a name from the site file.

    A divided domain is refused, because it has no budget record of its own.
    """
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
    context: PowerContext, domain_id: PowerDomainId, watts: int, peak_watts: int | None
) -> tuple[str, ...]:
    if peak_watts is None:
        return ()
    config = context.all_domain_configs.get(domain_id)
    name = domain_argument(domain_id)
    return check_peak(name, watts, peak_watts, config=config, machines=context.machines)


def _rack_report(session: Session, context: PowerContext, rack: str) -> PowerDocument:
    """Return the power document of a node of the rack, which has its nodes' present caps."""
    if rack == context.power["rack"]:
        return context.power
    if ":" in rack:
        return read_domain_power(session, context, PowerDomainId(rack))
    nodes = (node for node in context.machines if node.rack == rack)
    return session.fetch(f"node of {rack}", lambda: read_first_power(session.endpoint, nodes))


def _plan_first_budget(
    session: Session,
    context: PowerContext,
    rack: str,
    watts: int,
    peak_watts: int | None,
    min_nodes: int,
) -> FirstBudgetPlan:
    """Plan the first budget of a rack from the figures that its nodes report."""

    def reporting(snapshot: PowerContext) -> list[InventoryNode]:
        return [node for node in snapshot.machines if node.rack == rack and node.is_reporting]

    peak_notes = _peak_notes(context, rack_domain_id(rack), watts, peak_watts)
    if (count := len(reporting(context))) < min_nodes:
        raise Rejected(
            f"only {count} of {min_nodes} nodes of rack {rack} are reporting; retry when "
            "the others have joined"
        )
    context = poll_context(
        session, context, lambda snapshot: all(node.lowest_watts for node in reporting(snapshot))
    )
    proposal = propose(rack, context.machines, read_local_bounds(context.power), budget_watts=watts)
    guessed = [slot for slot in proposal.slots if slot.machine.lowest_watts is None]
    if unknown := [slot.machine.name for slot in guessed if slot.machine.gpu_limit_watts is None]:
        raise Rejected(
            f"cannot propose a floor for {', '.join(unknown)}: no GPU power limits reported. Run "
            f"`esnode diagnostics` there for the cause, or edit the output of `esnode power "
            f"create --propose --rack {rack} --budget {watts}` and pass it to `esnode power "
            "create --file`"
        )
    notes = [f"the floor of {slot.machine.name} is an estimate: {slot.reason}" for slot in guessed]
    with explaining_floors(session, context):
        return plan_custom_budget(context, proposal.spec, peak_watts, notes=(*notes, *peak_notes))


def plan_custom_budget(
    context: PowerContext,
    spec: RackSpec,
    peak_watts: int | None = None,
    *,
    notes: Sequence[str] = (),
) -> FirstBudgetPlan:
    """Plan a first budget with the given slots, floors and shares."""
    if not is_circuit_domain(PowerDomainId(spec.domain_id)):  # a recovery can recreate a circuit
        require_supported_agents(context.machines)
    effect = plan_genesis(spec, context.machines, context.all_domain_configs)
    effect = replace(effect, notes=(*effect.notes, *notes))
    domain_id = effect.genesis.domain_id
    watts = effect.genesis.budget_watts
    steps = [
        f"create a budget of {watts_text(watts)} for {domain_id}, with {len(effect.slots)} slots"
    ]
    if peak_watts is not None:
        steps.append(f"set its peak to {watts_text(peak_watts)}")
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
    rack = _resolve_domain_name(context, rack)
    config = budgets.find_domain_config(rack, context.all_domain_configs, context.racks)
    plan = partial(
        BudgetRemovalPlan, log_heads=log_heads(context.log), context=context, config=config
    )
    if config.is_removed:
        return plan(steps=(), command=None)
    require_supported_agents(context.machines)
    _check_divisions(context, config, WATTS_MAX, None)
    is_rack = is_rack_domain(config.domain_id)
    planned = Planned(
        domain_id=config.domain_id,
        action=f"removing {'its budget' if is_rack else config.domain_id}",
        lifts=tuple(Kind),
        may_lift=(Kind.LIMIT, Kind.FALLBACK),
    )
    lifted = compare_bounds(session, context, planned)
    holders = config.holders if is_rack else ()  # the racks of a row keep their own budgets
    documents = {
        node.node_id: document
        for node in context.machines
        if node.node_id in holders
        if (document := read_any_node_power(session.endpoint, [node])) and "devices" in document
    }
    command, notes = plan_removal(
        config,
        machines=context.machines,
        settles=context.unsettled_ends(config.domain_id),
        documents=documents,
    )
    removed = [config.domain_id]
    # `plan_removal_with_circuits` removes the domain's circuits first.
    circuits = circuit_configs(domain_argument(config.domain_id), context.domain_configs)
    removed += (circuit.domain_id for circuit in circuits)
    notes = [*notes, *check_release(session, context, removed, documents), *lifted]
    return plan(
        steps=(f"remove the budget of {config.domain_id}",),
        warnings=(*context.warnings, *notes),
        command=command,
        notes=tuple(notes),
        released_nodes=nodes_to_confirm(context, removed, documents),
    )


def _confirm(
    run: Run, domain_id: PowerDomainId, budget: Budget, *, is_cut: bool, is_raise: bool = False
) -> bool:
    """Wait until a budget is enforced, and check that no other command has replaced it.

    Returns False if enforcement is not confirmed: in shadow mode, or with a timeout of 0.
    """
    if not run.timeout_seconds:
        return False
    session = run.session
    config = _check_current(session.read_log(), domain_id, budget, is_cut=is_cut)
    option = f"--rack {domain_argument(domain_id)}" if is_rack_domain(domain_id) else domain_id
    (result,) = run.wait_for(
        BudgetGoal(domain_id, config.version.sequence, is_raise),
        failure="the budget is signed, but its enforcement is not confirmed yet ({}); see "
        f"`esnode power status {option}`",
    )
    _check_current(session.read_log(), domain_id, budget, is_cut=is_cut)
    if result.is_shadow:
        session.note(
            f"`esnode power status {option}` and `esnode report` predict the budget's effect. To "
            'enforce it, restart each agent with power_control = "enforce"'
        )
    return result.holds


def _check_current(
    log: VerifiedLog, domain_id: PowerDomainId, budget: Budget, *, is_cut: bool = False
) -> DomainConfig:
    """Return the domain if it has this budget or, after a cut, a lower one."""
    config = domain_configs_of(log.log).get(domain_id)
    present_text = "removed"
    if config is not None:
        present = budget_of(config)
        if present == (present.at_most(budget) if is_cut else budget):
            return config
        present_text = budget_text(*present)
    raise LogChanged(
        f"another change replaced this one: the budget of {domain_id} is now {present_text}"
    )

"""Signs the records that keep racks as they are declared.

The reconciler runs unattended, for example in a pod of the Helm chart. It never raises a budget
that an operator has lowered by hand.

Terms:

- A *circuit* is a phase or bank inside a rack, with a budget of its own. The rack's signed *wiring*
  lists its breaker, its circuits and the loads on each.
"""

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.base.errors import Malformed
from cluster.base.structs import replace
from cluster.identity.operator_records import read_signed_record
from cluster.power.domain_ids import is_rack_domain
from cluster.power.ledger.commands import ChangePrepared, GenesisCommand, PowerCommand
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.fallback import Fallback, encode_fallback
from cluster.power.ledger.layout import Layout
from esnode.client import AgentForbids, AgentRefused, AgentUnreachable
from esnode.power.budgets.declared import DeclaredRack
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import find_domain, read_domains
from esnode.power.budgets.order import Stage, fallback_stage, in_order
from esnode.power.budgets.reserved_slots import next_slot_command, plan_first_budget
from esnode.power.budgets.unsupported_agents import require_supported_agents
from esnode.power.site.changes import Budget, budget_of, new_floors, occupied_layout
from esnode.power.site.file import Site, SiteDomain
from esnode.power.wiring.record import wiring_of
from esnode.power.wiring.table import StatedWiring
from esnode.sdk.base.context import PowerContext, fetch_context, read_first_power, read_node_power
from esnode.sdk.base.errors import EsnodeError, InvalidRequest, Rejected, translated
from esnode.sdk.base.intent import sign_intent
from esnode.sdk.base.log import last_record, post_records
from esnode.sdk.base.plan import Run
from esnode.sdk.base.session import Session
from esnode.sdk.power.bounds import Planned, compare_bounds
from esnode.sdk.power.budgets import next_budget
from esnode.sdk.power.fallback import check_feeds, not_raised
from esnode.sdk.power.site import next_nested_plan
from esnode.sdk.power.slots import plan_slot

if TYPE_CHECKING:
    from esnode.model.documents.power import NodePowerStatus

_REGISTRATION = "registration"
"""In the key directory: the first record of a new cluster's log, which registers the key."""
_DOMAIN_SECONDS = 60.0
"""How long a new floor or a change above racks may wait for nodes, while no rack is checked."""


class Reconciler:
    """Signs one record at a time, and reports each rack's state when it changes.

    Each `step` compares the log with the declarations. For each rack, `_next_records` finds a new
    fallback, and the first missing command: the first budget, a new budget or a slot change. Only
    when no rack needs a command are the domains above racks applied, and after those the floors,
    because both may have to wait for nodes.
    """

    def __init__(
        self, session: Session, racks: Sequence[DeclaredRack], site: Site | None = None
    ) -> None:
        self._session = session
        self._racks = racks
        # A floor that has to wait must not block the domains above racks.
        self._site = site and {
            key: replace(domain, floor_watts=None) for key, domain in site.items()
        }
        self._heads: set[bytes] | None = None
        """The heads of the operator log in the previous pass, which reveal other signers."""
        self._first_shares: dict[str, object] = {}
        """By rack: the nodes that its first budget would have had in the previous pass."""
        self._reported: dict[str, str] = {}
        """The last line that was reported about each subject, so that it is not repeated."""

    def step(self) -> bool:
        """Check every rack; return whether a record was signed."""
        try:
            is_signed = self._step(fetch_context(self._session))
        except AgentForbids:
            raise
        except (AgentRefused, AgentUnreachable) as error:
            self._report("agent", f"{error}; retrying")
            return False
        self._reported.pop("agent", None)
        return is_signed

    def _step(self, context: PowerContext) -> bool:
        """Make one round of changes; return whether anything was signed.

        Each rack gets at most one record, apart from its fallback. The domains above the racks
        change only in a round in which no rack got such a record, and the floors only after that.
        """
        log = context.log.log
        keys = self._session.keys.operator_keys
        previous_heads = self._heads
        self._heads = {head.hash for head in log.heads}
        last = last_record(context.log)
        is_last_ours = keys and last and last.record.signed_by == keys.operator.operator_id
        if context.log.waiting or (previous_heads != self._heads and not is_last_ours):
            return False  # another operator may be between two records; signing would fork the log
        if not log.heads and (registration := self._session.path / _REGISTRATION).exists():
            for line in _register(self._session, registration):
                self._session.report("accepted", line)
            return True
        is_signed = False
        floors = {}
        for rack in self._racks:
            problems: list[str] = []
            try:
                fallback, command = self._next_records(context, rack, problems)
            except PowerCommandError as error:
                fallback, command = None, None
                problems += error.lines
            self._sign(context, rack, fallback, command)
            if command is None:
                if floor := _next_floor(context, rack, problems):
                    floors[rack.rack] = floor, problems
                else:
                    self._report(rack.rack, "; ".join(problems) or "as declared")
                continue
            self._reported.pop(rack.rack, None)
            context = fetch_context(self._session)
            is_signed = True
        return (
            is_signed
            or self._step_domains(context)
            or any(self._set_floor(rack, *change) for rack, change in floors.items())
        )

    def _sign(
        self,
        context: PowerContext,
        rack: DeclaredRack,
        fallback: Fallback | None,
        command: PowerCommand | None,
    ) -> None:
        """Sign a rack's new fallback and its next command, if it has them."""
        run = Run(self._session, 0)
        steps: list[tuple[Stage, Callable[[], None]]] = []
        if command is not None:
            steps.append((Stage.BUDGET, partial(run.append_power, "record", command, context)))
        if fallback is not None:
            statement = encode_fallback(rack.domain_id, fallback)
            steps.append((fallback_stage(fallback), partial(run.append, "fallback", statement)))
        if isinstance(command, GenesisCommand) and self._has_wiring(rack):
            # The wiring follows in a later round, whose plan ends the change.
            steps.append((Stage.ANNOUNCE, partial(sign_intent, run, [rack.rack], is_open=True)))
        for sign in in_order(steps):
            sign()

    def _has_wiring(self, rack: DeclaredRack) -> bool:
        return self._site is not None and self._site[rack.domain_id].wiring != StatedWiring()

    def _set_floor(self, rack: str, floor: tuple[str, int], problems: list[str]) -> bool:
        """Change one slot's floor, in its rack and in the domains above."""
        slot, watts = floor
        run = Run(self._session, _DOMAIN_SECONDS)
        try:
            with translated():
                run.execute(
                    plan_slot(
                        self._session, rack, slot, watts, is_static=False, node=None, exists=True
                    )
                )
            self._reported.pop(rack, None)
        except EsnodeError as error:
            self._report(rack, "; ".join((*problems, f"floor of slot {slot}: {error}")))
        return bool(run.records)

    def _step_domains(self, context: PowerContext) -> bool:
        """Apply the wiring and the domains above racks, once every rack has a budget.

        Return whether anything was signed.
        """
        site = self._site
        if site is None:
            return False
        needs_site_key = any(_needs_site_key(context, domain) for domain in site.values())
        if not needs_site_key and all(domain.wiring == StatedWiring() for domain in site.values()):
            return False
        run = Run(self._session, _DOMAIN_SECONDS)
        try:
            with translated():
                keys = self._session.keys.operator_keys
                if needs_site_key and keys is not None and keys.operator.permissions.racks:
                    raise Rejected(
                        "rows, feeds, phases and banks need a key that is not restricted to racks; "
                        "with Helm, run `esnode cluster kubernetes secrets --site-key` and restart "
                        "this pod"
                    )
                if any(rack.domain_id not in context.domain_configs for rack in self._racks):
                    raise Rejected("waiting for every rack to have a budget")
                plan = next_nested_plan(self._session, context, site)
                if plan.steps:
                    self._reported.pop("domains", None)
                    run.execute(plan)
                else:
                    self._report("domains", "; ".join(("as declared", *plan.warnings)))
        except EsnodeError as error:
            self._report("domains", str(error))
        return bool(run.records)

    def _next_records(
        self, context: PowerContext, rack: DeclaredRack, problems: list[str]
    ) -> tuple[Fallback | None, PowerCommand | None]:
        """Return a rack's new fallback and its next command; each is None if none is needed.

        A problem that stops only one of them is appended to `problems`.
        """
        keys = self._session.keys.operator_keys
        if keys is not None and not keys.operator.permissions.covers([rack.rack]):
            raise PowerCommandError(
                f"the key has {keys.operator.permissions.describe()}; create one for all racks "
                "and restart this command"
            )
        config = context.all_domain_configs.get(rack.domain_id)
        if config is None:
            require_supported_agents(context.machines)
            genesis = self._first_budget(context, rack)
            layout = Layout(margin_ppm=genesis.margin_ppm, slots=genesis.slots)
            return self._new_fallback(context, rack, layout), genesis
        fallback = None
        try:
            fallback = self._new_fallback(context, rack, config.layout)
        except PowerCommandError as error:  # a raise waits for its fallback; a cut does not
            problems += error.lines
            watts, peak = Budget(rack.budget_watts, rack.peak_watts).at_most(budget_of(config))
            rack = replace(rack, budget_watts=watts, peak_watts=peak)
        try:
            return fallback, self._next_command(context, rack, config, problems)
        except PowerCommandError as error:
            problems += error.lines
            return fallback, None

    def _next_command(
        self, context: PowerContext, rack: DeclaredRack, config: DomainConfig, problems: list[str]
    ) -> PowerCommand | None:
        """Return a change of an existing budget or, if it needs none, of its slots."""
        holders = (node for node in context.machines if node.node_id in config.holders)
        power = read_first_power(self._session.endpoint, holders)
        try:
            if effect := next_budget(
                self._session,
                context,
                config,
                rack.budget_watts,
                rack.peak_watts,
                power=power,
                if_changed=True,
                on_cut=problems.append,
            ):
                return effect.command
        except PowerCommandError as error:
            problems += error.lines  # removing reserved slots may make the budget fit
        state = find_domain(read_domains(power), rack.domain_id)
        if state is None:
            raise PowerCommandError("waiting for a node of the budget to report it")
        domain = next(entry for entry in power["currencies"] if entry["currency"] == rack.domain_id)
        waiting_for = {
            change["id"]: change["waiting_for"] for change in domain.get("pending_changes", ())
        }
        command = next_slot_command(
            rack, config, domain=state, waiting_for=waiting_for, machines=context.machines
        )
        if isinstance(command, ChangePrepared):
            require_supported_agents(context.machines)
            planned = Planned(domain_id=rack.domain_id, layout=config.layout.applying(command))
            compare_bounds(self._session, context, planned)
        return command

    def _new_fallback(
        self, context: PowerContext, rack: DeclaredRack, layout: Layout
    ) -> Fallback | None:
        """Return the fallback to sign, or None. The reconciler never raises or removes one."""
        session = self._session
        key = rack.domain_id
        config = context.all_domain_configs.get(key)
        present = config.fallback if config else None
        if rack.fallback is None or (wanted := not_raised(rack.fallback, present)) == present:
            return None
        compare_bounds(session, context, Planned(domain_id=key, layout=layout, fallback=wanted))
        limit_watts = rack.peak_watts or rack.budget_watts
        for line in check_feeds(session, context, key, [rack.rack], wanted, limit_watts):
            session.note(f"{rack.rack}: {line}")
        return wanted

    def _first_budget(self, context: PowerContext, rack: DeclaredRack) -> GenesisCommand:
        """Return a rack's first budget record, or raise `PowerCommandError` while it must wait.

        The rack must have had the same nodes in two passes, and none of them may know of a budget
        that this agent's log lacks.
        """
        genesis = plan_first_budget(rack, context.machines)
        before = self._first_shares.get(rack.rack)
        self._first_shares[rack.rack] = genesis.shares
        if before != genesis.shares:
            raise PowerCommandError("waiting briefly for more nodes")
        for node in context.machines:
            if node.rack == rack.rack and node.is_reporting:
                if node.is_queried:
                    power: NodePowerStatus | None = context.power
                else:
                    power = read_node_power(self._session.endpoint, node)
                if power is None or find_domain(read_domains(power), rack.domain_id):
                    raise PowerCommandError(f"waiting for the operator log of {node.name}")
        return genesis

    def _report(self, subject: str, line: str) -> None:
        if self._reported.get(subject) != line:
            self._session.report("status", f"{subject}: {line}")
        self._reported[subject] = line


def _needs_site_key(context: PowerContext, domain: SiteDomain) -> bool:
    """Whether a domain is above racks, or is a rack with phases or banks."""
    if not is_rack_domain(domain.domain_id):
        return True
    wiring, _ = domain.wiring.over(wiring_of(context.log.log, domain.racks[0]))
    return bool(wiring.circuits or wiring.plugs)


def _next_floor(
    context: PowerContext, rack: DeclaredRack, problems: list[str]
) -> tuple[str, int] | None:
    """Return a slot that lacks the declared floor, and that floor."""
    if rack.floor_watts is None or (config := context.domain_configs.get(rack.domain_id)) is None:
        return None
    layout = replace(occupied_layout(config), pending={})
    try:
        floors = new_floors(rack.floor_watts, layout, context.machines, config.budget_watts)
    except PowerCommandError as error:
        problems += error.lines
        return None
    nodes = (node for node in context.machines if node.rack == rack.rack and node.is_reporting)
    if not all(config.has_slot(node.node_id) for node in nodes):
        # An empty slot may have been enlarged for the node that waits.
        occupied = {slot.name for slot in layout.slots if slot.node_id}
        floors = [(name, watts) for name, watts in floors if name in occupied]
    return floors[0] if floors else None


def _register(session: Session, file: Path) -> list[str]:
    try:
        payload, signature = map(bytes.fromhex, file.read_text().split())
        record = read_signed_record(payload, signature)
    except (OSError, ValueError, Malformed) as error:
        raise InvalidRequest(f"{file} is damaged ({error}); create the key again") from None
    return post_records(session.endpoint, [record])

"""Derives each power domain's configuration from verified operator records.

A *power domain* is a rack, row or feed with a budget, and its *genesis* is its first budget record.
It has one *slot* for each load, with a *floor* that is always reserved for that load. The rest of
the budget, its *dynamic* part, is divided into *shares*, which the members trade. To *retire* a
dead member closes the present *epoch* and frees its shares. The operator log *forks* into
*branches* if operators sign records without knowing each other's, for example during a network
partition.

Membership and budget never depend on liveness, so nodes with the same records agree.

1. The first genesis applies; later ones are ignored with an alert. If forked branches each have
  one, the first in log order applies, and no account opens until a budget overrides the other
  branch.
2. Of concurrent budgets, the lowest applies until a later budget knows them all. A raise also
  yields to a concurrent change of the domain's slots, or of a budget in the same divided domain.
  Agents before 0.5.0 let every branch vote, so their budget is never the higher one.
3. A join to an unknown slot or an already closed epoch is ignored with an alert.
4. Of several nodes assigned to a slot, the first in log order gets it. The others are capped at the
  floor, with an alert. They stay members, because peers may already count them and closing an epoch
  needs every member's statement.
5. Changes to slots and margin (see `layout`) apply in log order, on any branch. A commit overrides
  a concurrent cancellation. A slot that holds a member is never removed.
6. A budget of `WATTS_MAX` means that the budget was removed. Slots and shares remain, so that a
  later budget resumes the same ledgers.
7. A node that is retired from a domain above racks while the removal of its slot is pending is
  *released*: its rack leaves the domain, and the node keeps running. It may join a later epoch.
8. A rack that counts as a static load above is charged its highest budget since that domain last
  changed, because an older command can raise the rack without raising the load.
"""

from collections.abc import Container, Iterable, Mapping
from dataclasses import field
from operator import itemgetter

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.identity.log_history import History, subject_of
from cluster.identity.operator_log import OperatorLog, cached_per_log
from cluster.identity.operator_records import SignedRecord
from cluster.power.declarations import (
    declaration_of,
    declared_meters,
    divided_domains,
    leaves_of,
)
from cluster.power.domain_ids import is_rack_domain
from cluster.power.ledger.commands import (
    CHANGE_ID_CHARACTERS,
    BudgetSet,
    ChangeFinished,
    ChangePrepared,
    GenesisCommand,
    JoinCommand,
    PowerCommand,
    RetireCommand,
    Slot,
    power_command_of,
)
from cluster.power.ledger.fallback import Fallback, read_fallbacks
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.portions import NO_PORTIONS, Portions, read_portions
from cluster.power.units import FIRST_EPOCH, WATTS_MAX, BudgetVersion, Epoch, PowerDomainId

_VERSIONS_MAX = 256
"""Budget versions that are kept singly. All older ones are merged into their highest."""

_SignedCommand = tuple[SignedRecord, PowerCommand]


@dataclass(frozen=True, slots=True, kw_only=True)
class DomainConfig:
    """A power domain's configuration according to the operator log.

    This is what operators have asked for: the budget, the slots and the members of each epoch. What
    a node has persisted and enforced so far is in its `LedgerState`.
    """

    genesis: GenesisCommand
    version: BudgetVersion
    """The dynamic part of the current budget, or of the peak if there is one."""
    budget_watts: int
    """The total budget, including margin and floors."""
    budgets: tuple[BudgetVersion, ...]
    """The budgets that an unreachable node may still enforce. The oldest count as their highest."""
    joined: tuple[JoinCommand, ...] = ()
    retired: tuple[RetireCommand, ...] = ()
    """In the order of the log."""
    alarms: tuple[str, ...] = ()
    is_contested: bool = False
    """Whether log branches have different genesis records, which blocks opening accounts."""
    placed: Mapping[str, NodeId] = field(default_factory=dict)
    """Slot assignments made after genesis."""
    changed_layout: Layout | None = None
    """None until the first change to slots or margin is prepared."""
    peak_watts: int | None = None
    """If set, this bounds the caps, and the budget bounds the mean draw."""
    released: frozenset[NodeId] = frozenset()
    """The retired nodes that left with their rack, and no longer obey this domain."""
    readmitted: Mapping[NodeId, Epoch] = field(default_factory=dict)
    """The epoch in which a released node last joined again. Its earlier ledger is void."""
    meters: tuple[str, ...] = ()
    """IDs of the meters that measure a domain above racks."""
    fallback: Fallback | None = None
    """The limit that applies unless every feed is known to work."""
    portions: Portions = field(default=NO_PORTIONS, repr=False)
    """How much of each node's draw a phase, bank or busway line carries."""

    @property
    def is_removed(self) -> bool:
        """Whether an operator removed the budget."""
        return self.budget_watts == WATTS_MAX

    @property
    def limit_watts(self) -> int:
        """What the caps may total, including the margin."""
        return self.peak_watts or self.budget_watts

    @property
    def layout(self) -> Layout:
        """The current slots and margin, with pending changes."""
        layout = self.changed_layout or _first_layout(self.genesis)
        return replace(layout, portions=self.portions) if self.portions.by_node else layout

    @property
    def retired_nodes(self) -> frozenset[NodeId]:
        """The nodes that were retired, and have not joined again."""
        return frozenset(
            node_id
            for record in self.retired
            for node_id in record.retired
            if record.epoch >= self.readmitted.get(node_id, FIRST_EPOCH)
        )

    @property
    def holders(self) -> tuple[NodeId, ...]:
        """The nodes that occupy a slot, trade shares and are not retired."""
        retired = self.retired_nodes
        return tuple(
            slot.node_id
            for slot in self.slots
            if slot.node_id is not None and not slot.is_static and slot.node_id not in retired
        )

    @property
    def last_reset(self) -> RetireCommand | None:
        """The reset record of the highest epoch."""
        resets = (record for record in self.retired if record.reset_tokens is not None)
        return max(resets, key=lambda record: record.epoch, default=None)

    def floor_raises(self) -> dict[NodeId, int]:
        """Return the watts that the pending change adds to each node's floor.

        Empty if several are pending, because one could be committed and another cancelled.
        """
        if len(self.layout.pending) != 1:
            return {}
        (change,) = self.layout.pending.values()
        floors = {slot.name: slot.floor_watts for slot in change.slots}
        return {
            slot.node_id: floors[slot.name] - slot.floor_watts
            for slot in self.slots
            if slot.node_id is not None and floors.get(slot.name, 0) > slot.floor_watts
        }

    def waiting_for(
        self, change_id: str, acknowledged: Mapping[NodeId, Container[str]]
    ) -> tuple[NodeId, ...]:
        """The nodes that must still acknowledge a change before it may be committed."""
        return tuple(
            node_id for node_id in self.holders if change_id not in acknowledged.get(node_id, ())
        )

    @property
    def domain_id(self) -> PowerDomainId:
        """The power domain's ID."""
        return self.genesis.domain_id

    def members_of(self, epoch: Epoch) -> tuple[NodeId, ...]:
        """Return the nodes that may hold shares in an epoch; empty if it is unknown."""
        if epoch == FIRST_EPOCH:
            founders = tuple(node_id for node_id, _ in self.genesis.shares)
        else:
            # The founders of a later epoch are the signers of the retirement that began it.
            openings = (retirement for retirement in self.retired if _follows(epoch, retirement))
            founders = next((retirement.signers for retirement in openings), ())
        joiners = (join.node_id for join in self.joined if join.epoch == epoch)
        return tuple(dict.fromkeys((*founders, *joiners)))

    def closings_of(self, epoch: Epoch) -> tuple[RetireCommand, ...]:
        """The records that close an epoch, the highest rank last."""
        closings = [retirement for retirement in self.retired if retirement.epoch == epoch]
        return tuple(sorted(closings, key=lambda retirement: retirement.rank))

    def closing_of_newcomer(self, node_id: NodeId) -> RetireCommand | None:
        """Return the latest retirement record that adds this node, if any."""
        closings = [
            retirement
            for retirement in self.retired
            if node_id in (added_id for added_id, _ in retirement.added)
        ]
        return max(
            closings, key=lambda retirement: (retirement.epoch, retirement.rank), default=None
        )

    @property
    def slots(self) -> tuple[Slot, ...]:
        """The committed slots, each with its current node and the floor that the node may use."""
        if not (placed := self.placed):
            return tuple(self.layout.usable_slots)
        return tuple(
            slot.filled_by(placed[slot.name]) if slot.name in placed else slot
            for slot in self.layout.usable_slots
        )

    def node_floor_watts(self, node_id: NodeId) -> int | None:
        """Return the floor that a node's slot covers, at the node's inlet; None without a slot."""
        floors = (slot.floor_watts for slot in self.slots if slot.node_id == node_id)
        floor_watts = min(floors, default=None)
        return None if floor_watts is None else self.portions.of(node_id).at_node(floor_watts)

    def has_slot(self, node_id: NodeId) -> bool:
        """Whether the node has a slot, and so has its floor charged to the budget."""
        return any(slot.node_id == node_id for slot in self.slots)


def domain_configs_of(
    log: OperatorLog, *, include_removed: bool = False
) -> Mapping[PowerDomainId, DomainConfig]:
    """Return the configurations of the power domains that have a budget."""
    return {
        domain_id: config
        for domain_id, config in _all_configs(log).items()
        if include_removed or not config.is_removed
    }


def _after_append(
    configs: Mapping[PowerDomainId, DomainConfig], log: OperatorLog
) -> Mapping[PowerDomainId, DomainConfig] | None:
    """Update the cached configurations for the log's last record, without reading the others.

    This handles only the simple cases of a new domain and a new budget. It returns None if the
    whole log must be read.
    """
    signed = log.records[-1]
    command = power_command_of(signed)
    if isinstance(command, GenesisCommand):
        if _is_mentioned(command.domain_id, log.records[:-1]) or _has_fixed_rack(command.slots):
            return None
        return dict(sorted({**configs, **read_domain_configs([signed])}.items()))
    if not isinstance(command, BudgetSet):
        return None

    config = configs.get(command.domain_id)
    if config is None or config.alarms or command.settles:
        return None
    if config.layout.spare_watts(command.budget_watts) < 0:
        return None  # this needs an alarm
    upper_domains = (other for name, other in configs.items() if not is_rack_domain(name))
    if any(_has_fixed_rack(upper.layout.slots) for upper in upper_domains):
        return None  # by rule 8, a rack's budget may change another domain too
    return {**configs, command.domain_id: _with_budget(config, command, signed.record.sequence)}


def _with_budget(config: DomainConfig, command: BudgetSet, sequence: int) -> DomainConfig:
    """Return the configuration after a budget that follows all earlier records."""
    limit_watts = command.peak_watts or command.budget_watts
    version = BudgetVersion(sequence=sequence, watts=config.layout.shared_watts(limit_watts))
    # `budgets` is the history, followed by the version in force.
    history = [*config.budgets[:-1], version]
    if len(history) > _VERSIONS_MAX + 1:
        oldest, second = history[:2]
        history[:2] = [replace(second, watts=max(oldest.watts, second.watts))]
    return replace(
        config,
        version=version,
        budgets=(*history, version),
        budget_watts=command.budget_watts,
        peak_watts=limit_watts if limit_watts > command.budget_watts else None,
    )


def _is_mentioned(domain_id: PowerDomainId, records: Iterable[SignedRecord]) -> bool:
    """Whether any record may concern the domain, judged without decoding it."""
    name = domain_id.encode()
    return any(name in getattr(signed.record.statement, "body", b"") for signed in records)


def _has_fixed_rack(slots: Iterable[Slot]) -> bool:
    return any(map(_is_fixed_rack, slots))


def _is_fixed_rack(slot: Slot) -> bool:
    """Whether the slot is a whole rack that counts as a static load (see `nesting`)."""
    return slot.is_static and is_rack_domain(PowerDomainId(slot.name))


_all_configs = cached_per_log(
    lambda log: read_domain_configs(log.records, log.links), _after_append
)


def read_domain_configs(
    records: Iterable[SignedRecord], links: Iterable[SignedRecord] = ()
) -> Mapping[PowerDomainId, DomainConfig]:
    """Build domain configurations from valid records in log order.

    `links` are the void records between them, without which the log would appear forked.
    """
    valid_records = tuple(records)
    commands: dict[PowerDomainId, list[_SignedCommand]] = {}
    declarations = []
    for signed in valid_records:
        if (command := power_command_of(signed)) is None:
            declarations.append(signed)
            continue
        commands.setdefault(command.domain_id, []).append((signed, command))
    branches = _Branches((*valid_records, *links))
    configs = {}
    meters = declared_meters(declarations)
    divided = divided_domains(declarations)
    divisions = [{whole, *leaves_of(whole, divided)} for whole in divided]
    fallbacks = read_fallbacks(declarations, branches.history)
    portions = read_portions(declarations, branches.history)
    for domain_id, domain_commands in sorted(commands.items()):
        siblings = set[str]().union(*(parts for parts in divisions if domain_id in parts))
        config = _read_domain_config(domain_commands, branches, siblings - {domain_id})
        if config is not None:
            configs[domain_id] = replace(
                config,
                meters=meters.get(domain_id, ()),
                fallback=fallbacks.get(domain_id),
                portions=portions.get(domain_id, NO_PORTIONS),
            )
    return {
        domain_id: _charge_fixed_racks(config, commands) for domain_id, config in configs.items()
    }


def _charge_fixed_racks(
    config: DomainConfig, commands: Mapping[PowerDomainId, list[_SignedCommand]]
) -> DomainConfig:
    """Apply rule 8. The version keeps its sequence, at which a ledger accepts only lower watts."""
    if is_rack_domain(config.domain_id):
        return config
    raised = []
    for slot in filter(_is_fixed_rack, config.layout.slots):
        rack_commands = commands.get(PowerDomainId(slot.name), [])
        highest = _highest_limit_since(config.version.sequence, rack_commands)
        if highest > slot.floor_watts:
            raised.append(replace(slot, floor_watts=highest))
    if not raised:
        return config
    layout = config.layout.applying(ChangePrepared(domain_id=config.domain_id, slots=tuple(raised)))
    version = replace(config.version, watts=layout.shared_watts(config.limit_watts))
    return replace(
        config, changed_layout=layout, version=version, budgets=(*config.budgets, version)
    )


def _highest_limit_since(sequence: int, commands: list[_SignedCommand]) -> int:
    """Return the highest budget or peak that has been in force since a position in the log."""
    highest = 0
    for signed, command in reversed(commands):
        if isinstance(command, BudgetSet) and command.budget_watts != WATTS_MAX:
            highest = max(highest, command.peak_watts or command.budget_watts)
            if signed.record.sequence < sequence:
                break  # this one was in force at that position
    return highest


def _read_domain_config(
    commands: list[_SignedCommand], branches: _Branches, siblings: set[str]
) -> DomainConfig | None:
    """Build one domain's configuration from its commands; None if it has no genesis."""
    alarms: list[str] = []
    geneses = [
        (signed, command) for signed, command in commands if isinstance(command, GenesisCommand)
    ]
    if not geneses:
        return None

    # Rule 1: find the genesis of each branch that no budget has overridden.
    genesis_hashes = [signed.hash for signed, _ in geneses]
    if len(genesis_hashes) > 1:
        overridden_heads = (
            head
            for _, command in commands
            if isinstance(command, BudgetSet)
            for head in command.settles
        )
        genesis_hashes = _active_geneses(
            genesis_hashes, branches.active_heads(overridden_heads), branches
        )
    genesis_record, genesis = next(
        (signed, command) for signed, command in geneses if signed.hash == genesis_hashes[0]
    )
    for signed, _ in geneses:
        if signed.hash not in genesis_hashes:
            alarms.append(f"operator record {signed.record.sequence}: the budget already exists")
    if len(genesis_hashes) > 1:
        alarms.append(
            "the operator log forks and creates the budget on each branch: no power account is "
            "opened until `esnode power budget set` resolves the fork; shares from any branch "
            "but the first are void"
        )

    # Replay the slot changes in log order, and note the layout as of each record.
    assignments = _SlotAssignments(genesis, alarms)
    layouts: dict[bytes, Layout] = {}
    for signed, command in commands:
        if not isinstance(command, BudgetSet):
            assignments.read(signed, command)
        layouts[signed.hash] = assignments.layout
    budgets = _Budgets(genesis_record, genesis, commands, branches, layouts, siblings)
    if budgets.contradiction:
        alarms.append(budgets.contradiction)
    if assignments.layout.spare_watts(budgets.budget_watts) < 0:
        alarms.append(
            f"the budget of {budgets.budget_watts} W, minus its margin, is below the floors of "
            "the slots: no power can be allocated, and the rack may exceed its budget"
        )
    is_changed = any(isinstance(command, ChangePrepared) for _, command in commands)
    return DomainConfig(
        genesis=genesis,
        version=budgets.in_force,
        budget_watts=budgets.budget_watts,
        budgets=(*budgets.history_versions, budgets.in_force),
        joined=tuple(assignments.joined),
        retired=tuple(assignments.retired),
        alarms=tuple(alarms),
        is_contested=len(genesis_hashes) > 1,
        placed=assignments.placed,
        changed_layout=assignments.layout if is_changed else None,
        peak_watts=budgets.peak_watts,
        released=frozenset(assignments.released),
        readmitted=assignments.readmitted,
    )


def _first_layout(genesis: GenesisCommand) -> Layout:
    return Layout(margin_ppm=genesis.margin_ppm, slots=genesis.slots)


def _active_geneses(
    genesis_hashes: list[bytes], heads: list[bytes], branches: _Branches
) -> list[bytes]:
    """Return the first genesis of each active branch, in log order; never empty."""
    firsts = dict[bytes, None]()
    for head in heads:
        firsts.update(dict.fromkeys(branches.on_branch(head, genesis_hashes)[-1:]))
    return [hash_ for hash_ in genesis_hashes if hash_ in firsts] or genesis_hashes[:1]


class _SlotAssignments:
    """Replays a domain's commands to find its slots and the node in each (rules 3 to 5, and 7)."""

    def __init__(self, genesis: GenesisCommand, alarms: list[str]) -> None:
        self.layout = _first_layout(genesis)
        self._uncommitted: dict[str, ChangePrepared] = {}
        """Also keeps cancelled changes, because a concurrent commit overrides a cancellation."""
        self._names = {slot.name for slot in genesis.slots}
        """Includes removed slots: a node that joined one concurrently may already hold shares."""
        self._alarms = alarms
        self._free = {slot.name: None for slot in genesis.slots if slot.node_id is None}
        self.placed: dict[str, NodeId] = {}
        self.joined: list[JoinCommand] = []
        self.retired: list[RetireCommand] = []
        self.released: set[NodeId] = set()
        self.readmitted: dict[NodeId, Epoch] = {}

    def read(self, signed: SignedRecord, command: PowerCommand) -> None:
        """Apply the next record of the log."""
        sequence = signed.record.sequence
        match command:
            case ChangePrepared():
                change_id = signed.hash.hex()[:CHANGE_ID_CHARACTERS]
                self._uncommitted[change_id] = command
                pending = {**self.layout.pending, change_id: command}
                self.layout = replace(self.layout, pending=pending)
            case ChangeFinished(change_id=change_id):
                pending = {
                    key: change for key, change in self.layout.pending.items() if key != change_id
                }
                self.layout = replace(self.layout, pending=pending)
                if command.is_committed and change_id in self._uncommitted:
                    self._commit(self._uncommitted.pop(change_id))
            case JoinCommand():
                self._join(sequence, command)
            case RetireCommand():
                self._retire(sequence, command)
            case _:
                pass

    def _commit(self, change: ChangePrepared) -> None:
        removed = tuple(
            slot.name
            for slot in self.layout.slots
            if slot.name in change.removed and (slot.is_static or slot.name in self._free)
        )
        for name in removed:
            self._free.pop(name, None)
            self.placed.pop(name, None)
        for slot in change.slots:
            if self.layout.slot(slot.name) is None:
                self._names.add(slot.name)
                self._free[slot.name] = None
        self.layout = self.layout.applying(replace(change, removed=removed))

    def _join(self, sequence: int, join: JoinCommand) -> None:
        where = f"operator record {sequence}"
        if join.slot not in self._names:
            self._alarms.append(f"{where}: this rack has no slot {join.slot}")
        elif any(closing.epoch == join.epoch for closing in self.retired):
            self._alarms.append(f"{where}: join ignored because its epoch was closed")
        else:
            self.joined.append(join)
            if join.node_id in self.released:
                self.released.remove(join.node_id)
                self.readmitted[join.node_id] = join.epoch
            self._place(sequence, join.slot, join.node_id)

    def _retire(self, sequence: int, retirement: RetireCommand) -> None:
        """Free the slots of the nodes that a retirement removes, and place the nodes that
        it adds.
        """
        added = [node_id for node_id, _ in retirement.added]
        # Nodes that an earlier retirement of this epoch added, and this one does not.
        dropped = [
            node_id
            for earlier in self.retired
            if earlier.epoch == retirement.epoch
            for node_id, _ in earlier.added
            if node_id not in added
        ]
        slots_being_removed = (
            () if is_rack_domain(retirement.domain_id) else self.layout.pending_removals
        )
        for slot in self.layout.slots:
            holder = self.placed.get(slot.name, slot.node_id)
            if holder is not None and holder in (*retirement.retired, *dropped):
                if slot.name in slots_being_removed and slot.name not in self._free:
                    self._release(slot, holder)
                self._free[slot.name] = None
        for node_id, name in retirement.added:
            if node_id not in retirement.retired:
                self._place(sequence, name, node_id)
        self.retired.append(retirement)

    def _release(self, slot: Slot, node_id: NodeId) -> None:
        """Empty the slot at once, so that the node can join again if the removal is cancelled."""
        self.released.add(node_id)
        self.placed.pop(slot.name, None)
        slots = (
            replace(other, node_id=None) if other is slot else other for other in self.layout.slots
        )
        self.layout = replace(self.layout, slots=tuple(slots))

    def _place(self, sequence: int, name: str, node_id: NodeId) -> None:
        slot = self.layout.slot(name)
        holder = None if slot is None else self.placed.get(name, slot.node_id)
        if holder == node_id:
            self._free.pop(name, None)
        elif slot is not None and name in self._free and not slot.is_static:
            del self._free[name]
            self.placed[name] = node_id
        else:
            self._alarms.append(
                f"operator record {sequence}: slot {name} is not free: {node_id.short} has no "
                "slot and is capped at its floor; retire that node"
            )


class _Budgets:
    """Selects the effective budget: the latest, or the lowest across forked branches."""

    def __init__(
        self,
        genesis_record: SignedRecord,
        genesis: GenesisCommand,
        commands: list[_SignedCommand],
        branches: _Branches,
        layouts: Mapping[bytes, Layout],
        siblings: Container[str],
    ) -> None:
        """`layouts` has the layout after each record, by the hash of the record."""
        first_budget = BudgetSet(domain_id=genesis.domain_id, budget_watts=genesis.budget_watts)
        self._branches = branches
        self._commands: dict[bytes, BudgetSet] = {}
        self._records: list[SignedRecord] = []
        self._layout_changes: dict[bytes, int] = {}
        """The sequence number of each layout change, by the hash of its record."""
        # Each budget and each layout change makes a version, with the limit that applied then.
        limits: list[tuple[SignedRecord, int]] = []
        watts = genesis.budget_watts
        for signed, command in commands:
            budget = first_budget if signed is genesis_record else command
            if isinstance(budget, BudgetSet):
                self._commands[signed.hash] = budget
                self._records.append(signed)
                watts = budget.peak_watts or budget.budget_watts
            elif isinstance(command, ChangePrepared | ChangeFinished):
                self._layout_changes[signed.hash] = signed.record.sequence
            else:
                continue
            limits.append((signed, watts))
        deciding = self._deciding(siblings)
        self.budget_watts, limit_watts = self._lowest(deciding)
        self.peak_watts = limit_watts if limit_watts > self.budget_watts else None
        self.history_versions = self._versions(limits, layouts)
        last_record, _ = commands[-1]
        self.in_force = BudgetVersion(
            sequence=max((*map(self._sequence, deciding), *self._layout_changes.values())),
            watts=layouts[last_record.hash].shared_watts(limit_watts),
            is_unanimous=len(deciding) == 1,
        )
        self.contradiction = ""
        if len(deciding) > 1:
            names = " and ".join(str(signed.record.sequence) for signed in deciding)
            self.contradiction = (
                f"the operator log forks: the lowest of the budgets in records {names} applies; "
                "run `esnode power budget set` to resolve the fork"
            )

    def _deciding(self, siblings: Container[str]) -> list[SignedRecord]:
        """Return the latest budgets, and lower ones that concurrent changes assumed (rule 2)."""
        history = self._branches.history
        deciding = history.latest(self._records)
        rivals = [
            other
            for signed in deciding
            for other in history.concurrent(signed)
            # A ledger that has the version of such a layout change accepts only a lower one.
            if self._layout_changes.get(other.hash, 0) >= self._sequence(signed)
            or (subject_of(other.record.statement) in siblings and _sets_budget(other))
        ]
        for rival in history.latest(rivals):
            known_to_rival = [budget for budget in self._records if history.knows(rival, budget)]
            for assumed in history.latest(known_to_rival):
                if self._lowest([*deciding, assumed]) != self._lowest(deciding):
                    deciding.append(assumed)
        return deciding

    def _lowest(self, records: Iterable[SignedRecord]) -> tuple[int, int]:
        """Return the lowest budget, and the lowest bound on the caps."""
        commands = [self._commands[signed.hash] for signed in records]
        limit_watts = min(command.peak_watts or command.budget_watts for command in commands)
        return min(command.budget_watts for command in commands), limit_watts

    def _versions(
        self, limits: list[tuple[SignedRecord, int]], layouts: Mapping[bytes, Layout]
    ) -> list[BudgetVersion]:
        """Return the budget history, with all but the latest versions merged into their highest.

        The list must be short, because every node reads it on each tick.
        """

        def shared_watts(signed: SignedRecord, limit_watts: int) -> int:
            return layouts[signed.hash].shared_watts(limit_watts)

        old = limits[:-_VERSIONS_MAX]
        recent = limits[-_VERSIONS_MAX:]
        shared = [(signed, shared_watts(signed, watts)) for signed, watts in recent]
        if old:
            # Evaluate each layout only once, with its highest limit.
            ascending = sorted(old, key=itemgetter(1))
            highest = {id(layouts[signed.hash]): (signed, watts) for signed, watts in ascending}
            highest_watts = max(shared_watts(signed, watts) for signed, watts in highest.values())
            last_old_record, _ = old[-1]
            shared.insert(0, (last_old_record, highest_watts))
        return [
            BudgetVersion(sequence=self._sequence(signed), watts=watts) for signed, watts in shared
        ]

    def _sequence(self, signed: SignedRecord) -> int:
        """Return a record's sequence; a budget's is raised above every branch that it overrides."""
        command = self._commands.get(signed.hash)
        overridden_heads = command.settles if command else ()
        successors = (self._branches.sequence_of(head) + 1 for head in overridden_heads)
        return max((signed.record.sequence, *successors))


def _sets_budget(signed: SignedRecord) -> bool:
    return isinstance(power_command_of(signed), BudgetSet) or declaration_of(signed) is not None


def _follows(epoch: Epoch, closing: RetireCommand) -> bool:
    """Whether the epoch is the one that this retirement begins."""
    return (closing.epoch.number + 1, closing.rank) == epoch


class _Branches:
    """The branch structure of the operator log."""

    def __init__(self, records: tuple[SignedRecord, ...]) -> None:
        self._by_hash = {signed.hash: signed for signed in records}
        self.history = History(records)
        self._depths: dict[bytes, dict[bytes, int]] = {}

    def active_heads(self, overridden: Iterable[bytes]) -> list[bytes]:
        """Return the heads not overridden, or all heads if none would remain."""
        overridden = set(overridden)
        followed = {signed.record.previous for signed in self._by_hash.values()}
        heads = [hash_ for hash_ in self._by_hash if hash_ not in followed]
        return [head for head in heads if head not in overridden] or heads

    def on_branch(self, head: bytes, hashes: Iterable[bytes]) -> list[bytes]:
        """Return those of the hashes that are the head or its ancestors, newest first."""
        if head not in self._depths:
            self._depths[head] = {hash_: depth for depth, hash_ in enumerate(self._back_from(head))}
        depths = self._depths[head]
        return sorted(filter(depths.__contains__, hashes), key=depths.__getitem__)

    def _back_from(self, head: bytes) -> Iterable[bytes]:
        """Yield the hashes of a record and its ancestors, newest first."""
        signed = self._by_hash.get(head)
        while signed is not None:
            yield signed.hash
            signed = self._by_hash.get(signed.record.previous)

    def sequence_of(self, hash_: bytes) -> int:
        """Return a record's sequence number, or 0 if it is unknown."""
        signed = self._by_hash.get(hash_)
        return 0 if signed is None else signed.record.sequence

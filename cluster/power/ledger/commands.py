"""The operator's power commands, and their stable encoding in the operator log.

A *power domain* is a rack, row or feed with a budget. It has one *slot* for each load, with a
*floor* that is always reserved for that load. The watts above the margin and all floors are divided
into *shares*, which the members trade. An *epoch* is a period in which the domain loses no member;
to *retire* a node ends it.

`check_power_command` runs both before a command is signed and when it is read, so every node skips
the same invalid records. `domain_config` derives a domain's configuration from the valid ones.
"""

import functools
import hashlib
from collections.abc import Collection
from dataclasses import field
from functools import cache
from typing import TypeAlias

from cluster.base.codec import Document, Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_array, read_printable
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.identity.operator_records import BODY_BYTES_MAX, OpaqueCommand, SignedRecord
from cluster.power.domain_ids import domain_kind, is_rack_domain
from cluster.power.units import SHARES_TOTAL, WATTS_MAX, Epoch, PowerDomainId

GENESIS = "power-genesis"
BUDGET = "power-budget"
JOIN = "power-join"
RETIRE = "power-retire"
PREPARE = "power-prepare"
FINISH = "power-finish"
_PEAK = "power-peak"
_RESET = "power-reset"
KINDS = (GENESIS, BUDGET, JOIN, RETIRE, PREPARE, FINISH, _PEAK, _RESET)
MILLION = 1_000_000
MARGIN_PPM_MAX = 500_000
SLOTS_MAX = 200
_NESTED_SLOTS_MAX = 256
"""Of a domain above racks. Agents before 0.4.0 skip a genesis with more than `SLOTS_MAX`."""
_GENESIS_BYTES = 128
_GENESIS_SLOT_BYTES = 52
"""The most that a genesis needs, and that each slot and its shares add besides the name."""
TEXT_CHARACTERS_MAX = 200
NAME_CHARACTERS_MAX = 40
HASH_BYTES = 32
DIGEST_BYTES = 16
CHANGE_ID_CHARACTERS = 16
RELEASE_EVIDENCE = "the rack left the domain"
"""Only describes a retirement; `domain_config` decides which nodes it releases."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Slot:
    """A rack position and its fixed charge against the budget, occupied or not."""

    name: str
    floor_watts: int
    """Idle draw at the lowest power limits, or the full draw of a load without an agent."""
    node_id: NodeId | None = None
    """The assigned node; None for an empty slot or a load without an agent."""
    is_static: bool = False
    """Whether the load is charged at its maximum: a switch, a pump or an uncapped node."""

    def filled_by(self, node_id: NodeId) -> Slot:
        """Return a copy assigned to `node_id`."""
        return replace(self, node_id=node_id)


@dataclass(frozen=True, slots=True, kw_only=True)
class GenesisCommand:
    """The genesis record, which creates a power domain and all its shares."""

    domain_id: PowerDomainId
    budget_watts: int
    margin_ppm: int
    """Parts per million of the budget reserved for measurement error."""
    slots: tuple[Slot, ...]
    shares: tuple[tuple[NodeId, int], ...]
    """Initial balances, summing to `SHARES_TOTAL`."""

    @property
    def digest(self) -> bytes:
        """A hash that distinguishes genesis records of the same domain."""
        return _digest(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class BudgetSet:
    """Changes a power domain's budget."""

    domain_id: PowerDomainId
    budget_watts: int
    settles: tuple[bytes, ...] = field(default=(), repr=False)
    """Head hashes of the log branches that this record overrides."""
    peak_watts: int | None = None
    """If set, caps may total this much, and the budget bounds the mean draw of each minute."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinCommand:
    """Adds a member with no shares."""

    domain_id: PowerDomainId
    node_id: NodeId
    slot: str
    epoch: Epoch


@dataclass(frozen=True, slots=True, kw_only=True)
class RetireCommand:
    """Closes an epoch and reclaims the shares of nodes confirmed to be powered off."""

    domain_id: PowerDomainId
    epoch: Epoch
    """The epoch to close."""
    rank: int
    """A higher rank supersedes lower ranks and must name all the nodes they named."""
    members: tuple[NodeId, ...]
    """The epoch's members according to the operator log."""
    retired: tuple[NodeId, ...]
    added: tuple[tuple[NodeId, str], ...] = ()
    """New nodes and their slots."""
    evidence: str = ""
    """How the operator knows that the machines are off."""
    reset_tokens: tuple[str, ...] | None = None
    """Set in a reset, which quarantines all ledgers instead of collecting their statements. Empty
    in its first record; the second has a token from each signer, and opens new ledgers."""

    @property
    def signers(self) -> tuple[NodeId, ...]:
        """Nodes that must sign a closing statement: existing and new members not in `retired`."""
        newcomers = (node_id for node_id, _ in self.added if node_id not in self.retired)
        return (*self.survivors, *newcomers)

    @property
    def digest(self) -> bytes:
        """A hash that distinguishes records of the same rank."""
        return _digest(self)

    @property
    def survivors(self) -> tuple[NodeId, ...]:
        """Members that stay."""
        return tuple(node_id for node_id in self.members if node_id not in self.retired)


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangePrepared:
    """First phase of a change to slots or margin: nodes lower their caps (see `layout`)."""

    domain_id: PowerDomainId
    slots: tuple[Slot, ...] = ()
    """Slots to add, and existing slots with a new floor."""
    removed: tuple[str, ...] = ()
    margin_ppm: int | None = None
    """None leaves the margin as it is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeFinished:
    """Second phase: a prepared change is committed or cancelled."""

    domain_id: PowerDomainId
    change_id: str
    """The first hexadecimal digits of the hash of the record that prepared the change."""
    is_committed: bool


PowerCommand: TypeAlias = (
    GenesisCommand | BudgetSet | JoinCommand | RetireCommand | ChangePrepared | ChangeFinished
)


@functools.lru_cache(maxsize=256)
def _digest(command: GenesisCommand | RetireCommand) -> bytes:
    """Cached, because every step of epoch closing needs the digest."""
    _kind, body = encode_power_command(command)
    return hashlib.sha256(body).digest()[:DIGEST_BYTES]


def slots_max(domain_id: str) -> int:
    """Return how many slots the ledger of a domain can have."""
    return SLOTS_MAX if is_rack_domain(domain_id) else _NESTED_SLOTS_MAX


def fits_genesis(domain_id: str, slot_names: Collection[str]) -> bool:
    """Whether one operator record can create a ledger with these slots."""
    size = _GENESIS_BYTES + sum(_GENESIS_SLOT_BYTES + len(name.encode()) for name in slot_names)
    return len(slot_names) <= slots_max(domain_id) and size <= BODY_BYTES_MAX


def dynamic_watts(genesis: GenesisCommand, budget_watts: int) -> int:
    """Return the budget minus margin and floors, at least 0."""
    return max(0, _above_floors(genesis, budget_watts))


def is_below_floors(genesis: GenesisCommand, budget_watts: int) -> bool:
    """Whether the budget minus its margin does not cover the floors."""
    return _above_floors(genesis, budget_watts) < 0


def _above_floors(genesis: GenesisCommand, budget_watts: int) -> int:
    floors = sum(slot.floor_watts for slot in genesis.slots)
    return budget_watts * (MILLION - genesis.margin_ppm) // MILLION - floors


def check_power_command(command: PowerCommand) -> None:
    """Raise `Malformed` if a power command is invalid."""
    match command:
        case GenesisCommand():
            _check_genesis(command)
        case BudgetSet(budget_watts=watts, peak_watts=peak):
            _check_watts(watts, "the budget")
            if peak is not None and not watts < peak <= WATTS_MAX:
                raise Malformed(f"the peak must be above the budget, and at most {WATTS_MAX} W")
        case JoinCommand(epoch=epoch):
            _check_epoch(epoch)
        case RetireCommand():
            _check_retirement(command)
        case ChangePrepared():
            _check_change(command)
        case ChangeFinished(change_id=change_id):
            if len(change_id) != CHANGE_ID_CHARACTERS or not change_id.isalnum():
                raise Malformed(f"a change ID has {CHANGE_ID_CHARACTERS} hexadecimal digits")


def _check_change(change: ChangePrepared) -> None:
    if not 0 <= (change.margin_ppm or 0) <= MARGIN_PPM_MAX:
        raise Malformed("the margin must be between 0 and 50% of the budget")
    names = [*(slot.name for slot in change.slots), *change.removed]
    if len(set(names)) != len(names) or len(names) > SLOTS_MAX:
        raise Malformed(f"a change lists at most {SLOTS_MAX} slots, each of them once")
    for name in names:
        if not name.strip() or len(name) > NAME_CHARACTERS_MAX or not name.isprintable():
            raise Malformed(
                f"a slot name must have 1 to {NAME_CHARACTERS_MAX} printable characters, e.g. u07"
            )
    for slot in change.slots:
        _check_watts(slot.floor_watts, f"the floor of slot {slot.name}")
        if slot.node_id is not None and not slot.is_static:
            raise Malformed(f"slot {slot.name}: only a join can assign a node to the slot")


def _check_genesis(command: GenesisCommand) -> None:
    _check_watts(command.budget_watts, "the budget")
    if not 0 <= command.margin_ppm <= MARGIN_PPM_MAX:
        raise Malformed("the margin must be 0 to 50% of the budget")
    slot_count_max = slots_max(command.domain_id)
    if not 1 <= len(command.slots) <= slot_count_max:
        kind = domain_kind(command.domain_id)
        raise Malformed(f"a {kind} must have 1 to {slot_count_max} slots, not {len(command.slots)}")
    names = [slot.name for slot in command.slots]
    for name in names:
        if names.count(name) > 1:
            raise Malformed(f"slot {name} is named twice")
    for slot in command.slots:
        _check_watts(slot.floor_watts, f"the floor of slot {slot.name}")

    # The holders must own all shares between them, and each holder needs a slot.
    total = sum(shares for _, shares in command.shares)
    if total != SHARES_TOTAL or any(shares < 0 for _, shares in command.shares):
        raise Malformed(f"shares add up to {total}, not to {SHARES_TOTAL}")
    holders = [node_id for node_id, _ in command.shares]
    if len(set(holders)) != len(holders):
        raise Malformed("a node is given shares twice")
    placed = {slot.node_id for slot in command.slots if not slot.is_static}
    if unplaced := [node_id.short for node_id in holders if node_id not in placed]:
        raise Malformed(f"shares are assigned to nodes with no slot: {', '.join(unplaced)}")

    usable = command.budget_watts * (MILLION - command.margin_ppm) // MILLION
    floors = sum(slot.floor_watts for slot in command.slots)
    if floors > usable:
        raise Malformed(
            f"floors add up to {floors} W, but the budget minus its margin is {usable} W"
        )


def _check_retirement(command: RetireCommand) -> None:
    _check_epoch(command.epoch)
    if not 0 <= command.rank <= 1000:
        raise Malformed("the retirement rank must be 0 to 1000")
    named = (*command.members, *(node_id for node_id, _ in command.added))
    for node_id in command.retired:
        if node_id not in named:
            raise Malformed(f"cannot retire {node_id.short}: it is not a member")
    if command.reset_tokens and len(command.reset_tokens) != len(command.signers):
        raise Malformed("a reset needs one token from each remaining node")
    # A reset opens new ledgers, so nodes that it adds can hold the shares too.
    remaining = command.survivors if command.reset_tokens is None else command.signers
    if not remaining:
        raise Malformed("at least one member must remain to hold the shares")
    if len(set(named)) != len(named):
        raise Malformed("a node is named twice")


def _check_watts(watts: int, what: str) -> None:
    if not 0 <= watts <= WATTS_MAX:
        raise Malformed(f"{what} is {watts} W; it must be 0 to {WATTS_MAX} W")


def _check_epoch(epoch: Epoch) -> None:
    if epoch.number < 1 or epoch.rank < 0:
        raise Malformed("invalid epoch")


def encode_power_command(command: PowerCommand) -> tuple[str, bytes]:
    """Return a command's operator log kind and body, or raise `Malformed`."""
    check_power_command(command)
    match command:
        case GenesisCommand():
            slots = _encode_slots(command.slots)
            body: Document = (command.domain_id, command.budget_watts, command.margin_ppm, slots)
            return GENESIS, encode_document((*body, command.shares))
        case BudgetSet(peak_watts=peak):
            body = (command.domain_id, command.budget_watts, command.settles)
            if peak is None:
                return BUDGET, encode_document(body)
            return _PEAK, encode_document((*body, peak))
        case JoinCommand():
            body = (command.domain_id, command.node_id, command.slot, command.epoch)
            return JOIN, encode_document(body)
        case RetireCommand():
            body = (
                command.domain_id,
                command.epoch,
                command.rank,
                command.members,
                command.retired,
            )
            body = (*body, command.added, command.evidence)
            if command.reset_tokens is None:
                return RETIRE, encode_document(body)
            return _RESET, encode_document((*body, command.reset_tokens))
        case ChangePrepared():
            body = (
                command.domain_id,
                _encode_slots(command.slots),
                command.removed,
                command.margin_ppm,
            )
            return PREPARE, encode_document(body)
        case ChangeFinished():
            return FINISH, encode_document(
                (command.domain_id, command.change_id, command.is_committed)
            )


def _encode_slots(slots: tuple[Slot, ...]) -> Document:
    return tuple((slot.name, slot.floor_watts, slot.node_id, slot.is_static) for slot in slots)


def decode_power_command(kind: str, body: bytes) -> PowerCommand:
    """Decode and validate a power command, or raise `Malformed`."""
    command = _decode(kind, decode_document(body))
    check_power_command(command)
    return command


def power_command_of(signed: SignedRecord) -> PowerCommand | None:
    """Return a record's power command; None for other records and malformed commands.

    Every node skips a malformed command, and its submission already reported the error.
    """
    statement = signed.record.statement
    if not isinstance(statement, OpaqueCommand) or statement.kind not in KINDS:
        return None
    return _decode_once(statement.kind, statement.body)


@cache  # the log keeps every record, and each change reads all of them
def _decode_once(kind: str, body: bytes) -> PowerCommand | None:
    try:
        return decode_power_command(kind, body)
    except Malformed:
        return None


def _decode(kind: str, document: Document) -> PowerCommand:
    """Build the command of a record's kind from its positional fields. Raises `Malformed`."""
    match kind, document:
        case "power-genesis", (str() as name, int() as budget, int() as margin, slots, shares):
            return GenesisCommand(
                domain_id=read_domain_id(name),
                budget_watts=budget,
                margin_ppm=margin,
                slots=tuple(_read_slot(item) for item in read_array(slots)),
                shares=tuple(_read_share(item) for item in read_array(shares)),
            )
        case "power-budget", (str() as name, int() as budget, settles):
            hashes = tuple(_read_hash(item) for item in read_array(settles))
            return BudgetSet(domain_id=read_domain_id(name), budget_watts=budget, settles=hashes)
        case "power-peak", (name, budget, settles, int() as peak):
            # A budget record with the peak as a further field.
            command = _decode(BUDGET, (name, budget, settles))
            assert isinstance(command, BudgetSet)
            return replace(command, peak_watts=peak)
        case "power-join", (str() as name, bytes() as node_id, str() as slot, epoch):
            return JoinCommand(
                domain_id=read_domain_id(name),
                node_id=NodeId.from_wire(node_id),
                slot=read_printable(slot, NAME_CHARACTERS_MAX),
                epoch=read_epoch(epoch),
            )
        case "power-retire", (str() as name, epoch, int() as rank, members, out, added, evidence):
            return RetireCommand(
                domain_id=read_domain_id(name),
                epoch=read_epoch(epoch),
                rank=rank,
                members=tuple(NodeId.from_wire(item) for item in read_array(members)),
                retired=tuple(NodeId.from_wire(item) for item in read_array(out)),
                added=tuple(_read_added(item) for item in read_array(added)),
                evidence=read_printable(evidence, TEXT_CHARACTERS_MAX),
            )
        case "power-reset", (*fields, tokens):
            # A retirement record with the tokens as a further field.
            command = _decode(RETIRE, tuple(fields))
            assert isinstance(command, RetireCommand)
            texts = (read_printable(item, NAME_CHARACTERS_MAX) for item in read_array(tokens))
            return replace(command, reset_tokens=tuple(texts))
        case "power-prepare", (str() as name, slots, removed, int() | None as new_margin):
            return ChangePrepared(
                domain_id=read_domain_id(name),
                slots=tuple(_read_slot(item) for item in read_array(slots)),
                removed=tuple(
                    read_printable(item, NAME_CHARACTERS_MAX) for item in read_array(removed)
                ),
                margin_ppm=new_margin,
            )
        case "power-finish", (str() as name, str() as change_id, bool() as is_committed):
            return ChangeFinished(
                domain_id=read_domain_id(name), change_id=change_id, is_committed=is_committed
            )
        case _:
            raise Malformed(f"this version cannot read an operator record of kind {kind}")


def read_domain_id(value: Value) -> PowerDomainId:
    """Read a power domain name, or raise `Malformed`."""
    return PowerDomainId(read_printable(value, NAME_CHARACTERS_MAX))


def read_epoch(value: Value) -> Epoch:
    """Read an epoch, or raise `Malformed`."""
    match value:
        case (int() as number, int() as rank) if number >= 1 and rank >= 0:
            return Epoch(number, rank)
        case _:
            raise Malformed("invalid epoch: expected a number and a rank")


def _read_slot(value: Value) -> Slot:
    match value:
        case (str() as name, int() as floor, bytes() | None as node_id, bool() as is_static):
            return Slot(
                name=read_printable(name, NAME_CHARACTERS_MAX),
                floor_watts=floor,
                node_id=None if node_id is None else NodeId.from_wire(node_id),
                is_static=is_static,
            )
        case _:
            raise Malformed("invalid slot: expected a name, a floor, a node and a static flag")


def _read_share(value: Value) -> tuple[NodeId, int]:
    match value:
        case (bytes() as node_id, int() as shares):
            return NodeId.from_wire(node_id), shares
        case _:
            raise Malformed("invalid allocation: expected a node and its shares")


def _read_added(value: Value) -> tuple[NodeId, str]:
    match value:
        case (bytes() as node_id, str() as slot):
            return NodeId.from_wire(node_id), read_printable(slot, NAME_CHARACTERS_MAX)
        case _:
            raise Malformed("invalid new member: expected a node and its slot")


def _read_hash(value: Value) -> bytes:
    if not isinstance(value, bytes) or len(value) != HASH_BYTES:
        raise Malformed(f"a hash must have {HASH_BYTES} bytes")
    return value

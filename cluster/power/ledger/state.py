"""Durable ledger state and its log entries.

The nodes of a rack, row or feed (a *power domain*) divide its budget into *shares*. To transfer
shares, the donor *debits* them to its *outbox*, the recipient *credits* them, and the recipient's
receipt *settles* the transfer. An *epoch* is a period in which the domain loses no member. An
operator's *retirement* record ends it: each account is *frozen*, and then *switches* to the next
epoch.

State is rebuilt at startup by replaying entries in order. An inconsistent entry makes the whole log
untrustworthy.
"""

from collections.abc import Iterable, Mapping
from dataclasses import field
from typing import TypeAlias

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.power.units import SHARES_TOTAL, BudgetVersion, Epoch, PowerDomainId

NO_VERSION = BudgetVersion(sequence=0, watts=0)


@dataclass(frozen=True, slots=True, kw_only=True)
class OutboxTransfer:
    """A debited transfer awaiting its receipt."""

    sequence: int
    shares: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Frozen:
    """Identifies the retirement record for which the account is frozen."""

    rank: int
    digest: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerState:
    """A node's account state in one power domain."""

    node_id: NodeId
    domain_id: PowerDomainId
    incarnation: int = 0
    """The number of agent starts with this ledger."""
    epoch: Epoch | None = None
    """None before an operator's record opened the account."""
    members: tuple[NodeId, ...] = ()
    own_shares: int = 0
    version: BudgetVersion = NO_VERSION
    """The newest persisted budget."""
    complied: BudgetVersion = NO_VERSION
    """The newest budget that the hardware is known to enforce."""
    outbox: Mapping[NodeId, OutboxTransfer] = field(default_factory=dict)
    """Debited transfers that await their receipt, by recipient."""
    out_sequences: Mapping[NodeId, int] = field(default_factory=dict)
    """The sequence number of the last debit in this epoch, by recipient."""
    last_in: Mapping[NodeId, int] = field(default_factory=dict)
    """The sequence number of the last credit in this epoch, by donor."""
    frozen: Frozen | None = None
    """Set while the epoch is closing. The balance then no longer changes."""
    last_statement: bytes | None = field(default=None, repr=False)
    """The previous epoch's signed closing statement, for peers that still need it."""
    genesis_digest: bytes = field(default=b"", repr=False)
    """Digest of the genesis that opened the account; empty in older logs."""
    quarantine: str = ""
    """Why the ledger is untrusted; empty if it is trusted."""

    @property
    def is_open(self) -> bool:
        """Whether this node is a member."""
        return self.epoch is not None

    @property
    def is_blank(self) -> bool:
        """Whether the account never held or moved shares, so it can be opened or reopened."""
        return not (self.own_shares or self.last_in or self.out_sequences or self.quarantine)

    @property
    def sent_shares(self) -> int:
        """Total shares in unacknowledged transfers."""
        return sum(transfer.shares for transfer in self.outbox.values())


@dataclass(frozen=True, slots=True, kw_only=True)
class Started:
    """A new incarnation, persisted before any message is sent."""

    incarnation: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Opened:
    """An operator's record made this node a member."""

    epoch: Epoch
    members: tuple[NodeId, ...]
    own_shares: int
    version: BudgetVersion
    genesis_digest: bytes = field(default=b"", repr=False)
    """Digest of the genesis."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Debited:
    """Shares moved to the outbox, after the cap was lowered."""

    to: NodeId
    sequence: int
    shares: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Credited:
    """Shares were received."""

    donor: NodeId
    sequence: int
    shares: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Settled:
    """The recipient acknowledged a transfer."""

    to: NodeId
    sequence: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BudgetTaken:
    """A new budget was adopted."""

    version: BudgetVersion


@dataclass(frozen=True, slots=True, kw_only=True)
class Complied:
    """The hardware enforces this budget."""

    version: BudgetVersion


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberAdded:
    """An operator added a member."""

    node_id: NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class Froze:
    """The account was frozen for epoch closing."""

    frozen: Frozen


@dataclass(frozen=True, slots=True, kw_only=True)
class Switched:
    """Atomically closes one epoch and opens the next."""

    epoch: Epoch
    members: tuple[NodeId, ...]
    own_shares: int
    statement: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Quarantined:
    """The ledger is permanently untrusted, for example after a rollback or data loss."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerSnapshot:
    """A snapshot that replaces all earlier entries."""

    state: LedgerState


LedgerEntry: TypeAlias = (
    Started
    | Opened
    | Debited
    | Credited
    | Settled
    | BudgetTaken
    | Complied
    | MemberAdded
    | Froze
    | Switched
    | Quarantined
    | LedgerSnapshot
)


def apply_entry(state: LedgerState, entry: LedgerEntry) -> LedgerState:
    """Return the state after an entry. Raises `Malformed` if they are inconsistent."""
    match entry:
        case Started(incarnation=incarnation) if incarnation > state.incarnation:
            return replace(state, incarnation=incarnation)
        case Opened() if _can_open(state, entry):
            return replace(
                state,
                epoch=entry.epoch,
                members=entry.members,
                own_shares=entry.own_shares,
                version=entry.version,
                genesis_digest=entry.genesis_digest,
                frozen=None,
            )
        case Debited():
            return _debit(state, entry)
        case Credited():
            return _credit(state, entry)
        case Settled():
            return _settle(state, entry)
        case BudgetTaken(version=version):
            return replace(state, version=version)
        case Complied(version=version):
            return replace(state, complied=version)
        case MemberAdded(node_id=node_id):
            return replace(state, members=tuple(dict.fromkeys((*state.members, node_id))))
        case Froze(frozen=frozen):
            previous = state.frozen
            if previous is not None and frozen != previous and frozen.rank <= previous.rank:
                raise Malformed("closing statement does not increase the retirement rank")
            return replace(state, frozen=frozen)
        case Switched():
            return _switch(state, entry)
        case Quarantined(reason=reason):
            return replace(state, quarantine=reason)
        case LedgerSnapshot(state=snapshot) if _is_same_account(state, snapshot):
            return snapshot
        case _:
            raise Malformed(f"unexpected ledger entry: {type(entry).__name__}")


def _is_same_account(state: LedgerState, other: LedgerState) -> bool:
    return state.node_id == other.node_id and state.domain_id == other.domain_id


def _can_open(state: LedgerState, entry: Opened) -> bool:
    is_later = state.epoch is None or entry.epoch > state.epoch
    return state.is_blank and is_later and 0 <= entry.own_shares <= SHARES_TOTAL


def _debit(state: LedgerState, entry: Debited) -> LedgerState:
    to = entry.to
    if entry.sequence != state.out_sequences.get(to, 0) + 1 or to in state.outbox:
        raise Malformed(f"debit for {to.short} is out of sequence")
    if not 0 < entry.shares <= state.own_shares:
        raise Malformed(
            f"invalid debit of {entry.shares} shares from a balance of {state.own_shares}"
        )
    return replace(
        state,
        own_shares=state.own_shares - entry.shares,
        outbox={**state.outbox, to: OutboxTransfer(sequence=entry.sequence, shares=entry.shares)},
        out_sequences={**state.out_sequences, to: entry.sequence},
    )


def _credit(state: LedgerState, entry: Credited) -> LedgerState:
    donor = entry.donor
    if entry.sequence != state.last_in.get(donor, 0) + 1 or entry.shares <= 0 or not state.is_open:
        raise Malformed(f"credit from {donor.short} is out of sequence")
    return replace(
        state,
        own_shares=state.own_shares + entry.shares,
        last_in={**state.last_in, donor: entry.sequence},
    )


def _settle(state: LedgerState, entry: Settled) -> LedgerState:
    transfer = state.outbox.get(entry.to)
    if transfer is None or transfer.sequence != entry.sequence:
        raise Malformed(f"receipt from {entry.to.short} matches no pending transfer")
    outbox = dict(state.outbox)
    del outbox[entry.to]
    return replace(state, outbox=outbox)


def _switch(state: LedgerState, entry: Switched) -> LedgerState:
    if state.epoch is None or entry.epoch.number != state.epoch.number + 1:
        raise Malformed("epoch is out of sequence")
    return replace(
        state,
        epoch=entry.epoch,
        members=entry.members,
        own_shares=entry.own_shares,
        outbox={},
        out_sequences={},
        last_in={},
        frozen=None,
        last_statement=entry.statement,
    )


def replay(state: LedgerState, entries: Iterable[LedgerEntry]) -> LedgerState:
    """Apply entries in order. Raises `Malformed` if they are inconsistent."""
    for entry in entries:
        state = apply_entry(state, entry)
    return state

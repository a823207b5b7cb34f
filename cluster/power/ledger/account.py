"""A node's ledger account: durable state, pending writes and reservations.

The nodes of a rack, row or feed (a *power domain*) divide its budget into *shares*. A node's cap is
at most its fixed *floor* plus what its shares are worth. A *debit* gives shares to a peer, and a
*credit* receives them. An *epoch* is a period in which the domain loses no member; the account is
*frozen* while one is being closed.

Debits reduce the spendable balance as soon as they are queued; credits count only once durable.
Messages wait for the entries they depend on. Queued entries are never withdrawn, so a failing disk
only causes delay.
"""

from collections import deque
from collections.abc import Iterable
from typing import TypeAlias

from cluster.base.errors import Misuse
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.ledger.messages import Message
from cluster.power.ledger.state import Debited, LedgerEntry, LedgerState, Quarantined, apply_entry
from cluster.power.units import watts_of


@dataclass(frozen=True, slots=True, kw_only=True)
class AppendEntry:
    """Append an entry to the log, retrying until it is durable; then confirm its number.

    Entries must be written and confirmed in the order of their numbers.
    """

    number: int
    entry: LedgerEntry


@dataclass(frozen=True, slots=True, kw_only=True)
class SendLedgerMessage:
    """Send a message; it may be lost."""

    to: tuple[NodeId, ...]
    message: Message
    copies: int = 1
    """Transmissions, a few milliseconds apart."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerAlarm:
    """A one-time alert for operators."""

    line: str


Effect: TypeAlias = AppendEntry | SendLedgerMessage | LedgerAlarm


class Account:
    """The local node's account in one power domain.

    The account has two versions of its state: `state` is on disk, and `pending_state` also has the
    entries that are being written. Whatever permits more power reads the first, and whatever
    forbids it reads the second, so a crash can lose no entry that a cap relied on.

    The ledger's protocols share one account. They queue writes, messages and alarms on it, and
    `Ledger` returns the queue to its caller with `drain`.
    """

    def __init__(self, state: LedgerState) -> None:
        self.state = state
        """The durable state."""
        self.pending_state = state
        """The state including pending writes."""
        self.reserved: dict[NodeId, int] = {}
        """Shares reserved by recipient while the cap is being lowered."""
        self.configured_version = state.version
        """The latest configured budget. A decrease applies before it is persisted."""
        self.limit_watts: int | None = None
        """The value of all shares under a temporary limit. Never persisted."""
        self.holds: dict[str, str] = {}
        """Reasons, by kind, that spending is suspended. Unlike quarantine, a hold can end."""
        self.has_slot = True
        """Without a slot the node gets nothing above its floor, but can still transfer shares."""
        self._pending_writes: deque[AppendEntry] = deque()
        self._last_entry_number = 0
        self._effects: list[Effect] = []
        self._alarmed: dict[str, None] = {}
        self._hold_alarms: dict[str, str] = {}

    def send(self, to: Iterable[NodeId], message: Message, *, copies: int = 1) -> None:
        """Queue a message to each recipient."""
        receivers = tuple(to)
        if receivers:
            self._effects.append(SendLedgerMessage(to=receivers, message=message, copies=copies))

    def alarm(self, line: str) -> None:
        """Raise an alert unless it was already raised."""
        if line not in self._alarmed:
            self._alarmed[line] = None
            self._effects.append(LedgerAlarm(line=line))

    @property
    def alarms(self) -> tuple[str, ...]:
        """All alerts since startup, except those of holds that have ended."""
        return tuple(self._alarmed)

    def drain(self) -> list[Effect]:
        """Remove and return the queued effects, in order."""
        effects = self._effects
        self._effects = []
        return effects

    def persist(self, entry: LedgerEntry) -> None:
        """Queue an entry for persistence."""
        self.pending_state = apply_entry(self.pending_state, entry)
        self._last_entry_number += 1
        write = AppendEntry(number=self._last_entry_number, entry=entry)
        self._pending_writes.append(write)
        self._effects.append(write)

    def confirm_persisted(self, number: int) -> LedgerEntry:
        """Apply an entry that is now durable. Entries must be confirmed in order."""
        if not self._pending_writes or self._pending_writes[0].number != number:
            raise Misuse(f"entry {number} was persisted out of order")
        entry = self._pending_writes.popleft().entry
        self.state = apply_entry(self.state, entry)
        return entry

    @property
    def is_idle(self) -> bool:
        """Whether there are no reservations or pending writes."""
        return not self._pending_writes and not self.reserved

    @property
    def is_frozen_or_switching(self) -> bool:
        """Whether the account is frozen or an epoch switch is being persisted.

        Transfer messages are then ignored. A frozen account must not change, and during a switch
        `pending_state` no longer has the sequence numbers of the epoch in `state`.
        """
        return self.pending_state.frozen is not None or self.pending_state.epoch != self.state.epoch

    def quarantine(self, reason: str) -> None:
        """Permanently stop spending from this account."""
        if self.pending_state.quarantine:
            return
        self.reserved.clear()
        self.alarm(self._floor_alarm(reason))
        self.persist(Quarantined(reason=reason))

    def hold(self, kind: str, reason: str) -> None:
        """Suspend spending until `release`."""
        if kind not in self.holds:
            self.reserved.clear()
            self.alarm(self._floor_alarm(reason))
            self._hold_alarms[kind] = self._floor_alarm(reason)
        self.holds[kind] = reason

    def release(self, kind: str) -> None:
        """End a hold, and its alert."""
        self.holds.pop(kind, None)
        self._alarmed.pop(self._hold_alarms.pop(kind, ""), None)

    def _floor_alarm(self, reason: str) -> str:
        return f"{self.state.domain_id}: {reason}; this node is capped at its floor"

    @property
    def is_trusted(self) -> bool:
        """Whether the account is neither quarantined nor on hold."""
        return not (self.pending_state.quarantine or self.holds)

    @property
    def spendable_shares(self) -> int:
        """The durable balance minus pending debits and reservations; 0 if untrusted."""
        if not self.is_trusted or not self.state.is_open:
            return 0
        if self.is_idle:
            return self.state.own_shares
        debited_shares = sum(
            write.entry.shares for write in self._pending_writes if isinstance(write.entry, Debited)
        )
        return self.state.own_shares - debited_shares - sum(self.reserved.values())

    @property
    def budget_watts(self) -> int:
        """The lowest of the configured, pending and durable budgets, and any temporary limit."""
        watts = min(
            self.configured_version.watts,
            self.pending_state.version.watts,
            self.state.version.watts,
        )
        return watts if self.limit_watts is None else min(watts, self.limit_watts)

    @property
    def allowance_watts(self) -> int:
        """The highest permitted cap above the floor, rounded down."""
        if not self.has_slot:
            return 0
        return watts_of(self.spendable_shares, self.budget_watts)

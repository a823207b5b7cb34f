"""Copying and fingerprinting of power model states.

Fingerprints omit timestamps and deadlines, because ledger safety does not depend on them.
"""

import copy
import hashlib
from collections import deque

from cluster.base.structs import dataclass, replace
from cluster.power.ledger.account import AppendEntry
from cluster.power.ledger.ledger import Ledger
from cluster.power.ledger.messages import (
    ClosingMessage,
    Grant,
    Message,
    Receipt,
    RollbackQuery,
    RollbackResponse,
    SwitchMessage,
)
from cluster.power.ledger.state import LedgerSnapshot, LedgerState
from cluster.power.ledger.state_wire import encode_entry
from simulations.power.checker import Account

MAXIMUM_WATTS = 1000
_COUNTS = ("crashes_left", "reboots_left", "refusals_left")
_COUNT_BITS = 4
_GIFTS_MAX = 4


@dataclass(slots=True)
class PowerModelNode:
    """One ledger, its disk and its machine."""

    ledger: Ledger
    ledger_state: LedgerState
    """State replayed from the persisted log."""
    account: Account
    waiting: tuple[AppendEntry, ...] = ()
    limit_watts: int = MAXIMUM_WATTS
    showing_watts: int = 0
    """A previous limit that may still affect the draw."""
    assumed_watts: int = MAXIMUM_WATTS
    """The draw that a newly started agent must assume."""
    is_reported: bool = False
    """Whether this incarnation has observed the hardware limit."""
    is_gate_open: bool = False
    is_off: bool = False
    records_received: int = 1
    """Number of operator commands received."""
    now: float = 0.0
    print_: bytes = b""
    floor_offset_watts: int = 0
    has_acknowledged: bool = False
    """Whether the node ever acknowledged the layout change of the plan."""

    @property
    def bound_watts(self) -> int:
        """Upper bound on the machine's draw."""
        if self.is_off or not self.is_gate_open:
            return 0
        return max(self.limit_watts, self.showing_watts)


@dataclass(slots=True)
class PowerModelState:
    """A global state of the model."""

    nodes: tuple[PowerModelNode, ...]
    said: dict[int, tuple[int, int, Message]]
    """Sent (sender, receiver, message) by message number."""
    said_bits: int
    """The keys of `said` as a bit mask."""
    crashes_left: int
    reboots_left: int
    refusals_left: int
    gifts_left: int
    """Bit mask of transfers not yet started."""


def message_key(message: Message) -> tuple[object, ...]:
    """Return the message fields that affect a ledger."""
    match message:
        case Grant(epoch=epoch, sequence=sequence, shares=shares, row=row):
            return "grant", epoch, sequence, shares, row.epoch, row.credits
        case Receipt(epoch=epoch, sequence=sequence, row=row):
            return "receipt", epoch, sequence, row.epoch, row.credits
        case ClosingMessage(signed=signed):
            return "stated", signed.payload
        case SwitchMessage(signed=switch):
            return "switched", switch.payload
        case RollbackQuery(row=row):
            return "ask", row.epoch
        case RollbackResponse(epoch=epoch, sequence=sequence):
            return "recall", epoch, sequence
        case _:
            return ("other",)


def fingerprint(state: PowerModelState) -> bytes:
    """Return a key that identifies the state, ignoring `freedom`."""
    return b"".join(node.print_ for node in state.nodes)


def freedom(state: PowerModelState) -> int:
    """Return a bit mask of deliverable messages and remaining faults and transfers."""
    bits = state.said_bits << len(_COUNTS) * _COUNT_BITS
    for index, name in enumerate(_COUNTS):
        bits |= (1 << getattr(state, name)) - 1 << index * _COUNT_BITS
    return bits << _GIFTS_MAX | state.gifts_left


def node_fingerprint(node: PowerModelNode) -> bytes:
    """Hash the state that determines a node's behaviour; only its account if it is off."""
    if node.is_off:
        return hashlib.blake2b(repr(node.account).encode(), digest_size=16).digest()
    ledger = node.ledger
    account = ledger._account
    epoch_closer = ledger._epoch_closer
    rollback_detector = ledger._rollback_detector
    parts = (
        _ledger_fingerprint(node.ledger_state),
        _ledger_fingerprint(account.pending_state),
        [type(append.entry).__name__ for append in node.waiting],
        sorted(account.reserved.items()),
        (ledger._bound_watts, ledger._has_settled_since_start, ledger._transfers.is_refusing),
        sorted(ledger._transfers._resends),
        sorted(epoch_closer._statements._statements),
        sorted(epoch_closer._statements._switches),
        (rollback_detector._check_started_seconds is None, rollback_detector._is_history_complete),
        sorted(rollback_detector._confirmed),
        sorted(rollback_detector._claims),
        sorted(rollback_detector._distrusted),
        (node.limit_watts, node.showing_watts, node.assumed_watts, node.is_reported),
        (node.is_gate_open, node.is_off, node.records_received, ledger.deadline() is None),
        node.has_acknowledged,
    )
    return hashlib.blake2b(repr(parts).encode(), digest_size=16).digest()


def _ledger_fingerprint(state: LedgerState) -> bytes:
    return encode_entry(LedgerSnapshot(state=replace(state, incarnation=0)))


def fork(state: PowerModelState, place: int) -> PowerModelState:
    """Copy a state so that the node at `place` can be mutated."""
    node = state.nodes[place]
    changed = replace(node, ledger=_fork_ledger(node.ledger), account=_fork_account(node.account))
    nodes = (*state.nodes[:place], changed, *state.nodes[place + 1 :])
    return replace(state, nodes=nodes, said=dict(state.said))


def _fork_account(account: Account) -> Account:
    return replace(
        account,
        outbox=dict(account.outbox),
        last_in=dict(account.last_in),
        closed_last_in=dict(account.closed_last_in),
    )


def _fork_ledger(ledger: Ledger) -> Ledger:
    account = _fork_parts(ledger._account)
    other = _fork_parts(ledger)
    other._account = account
    other._rollback_detector = _fork_parts(ledger._rollback_detector)
    other._rollback_detector._account = account
    other._transfers = _fork_parts(ledger._transfers)
    other._transfers._account = account
    other._transfers._rollback_detector = other._rollback_detector
    other._epoch_closer = _fork_parts(ledger._epoch_closer)
    other._epoch_closer._account = account
    other._epoch_closer._statements = _fork_parts(ledger._epoch_closer._statements)
    other._epoch_closer._statements._account = account
    return other


def _fork_parts[Thing](thing: Thing) -> Thing:
    """Copy an object and its containers, sharing their immutable elements."""
    other = copy.copy(thing)
    for name, value in vars(other).items():
        if isinstance(value, dict | list | deque):
            setattr(other, name, copy.copy(value))
    return other

"""Bounded model of three power ledgers.

Any sent message may arrive at any later time, repeatedly or never. A node may crash before or after
each durable write, a reboot clears the power limit, and hardware may reject a limit. Time is
modelled only as retransmission.
"""

import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import field

from cluster.base.ids import NodeId
from cluster.base.signatures import KeyedHashKeyring, Signer
from cluster.base.structs import dataclass
from cluster.rack.ledger.account import AppendEntry, Effect, SendLedgerMessage
from cluster.rack.ledger.ledger import Ledger
from cluster.rack.ledger.state import LedgerState, apply_entry
from simulations.power.bounded_state import (
    MAXIMUM_WATTS,
    PowerModelNode,
    PowerModelState,
    fork,
    message_key,
    node_fingerprint,
)
from simulations.power.checker import Account
from simulations.power.operator import CURRENCY, FLOOR_WATTS, SimulatedOperator, floor_offset_watts

COUNT = 3
DYNAMIC_WATTS = 1500
FLOORS_WATTS = COUNT * FLOOR_WATTS

Event = tuple[str, int, int]
"""Event kind, node index and a kind-specific argument."""
MakeLedger = Callable[..., Ledger]


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedTransfer:
    """A share transfer that may start once."""

    giver: int
    to: int
    shares: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The transfers, operator commands and fault limits of one model check."""

    name: str
    summary: str
    gifts: Sequence[PlannedTransfer]
    crashes: int
    """Maximum crashes across all nodes."""
    reboots: int = 0
    """How many of the crashes may be reboots."""
    refusals: int = 0
    decrees: Callable[[SimulatedOperator, Sequence[NodeId]], None] = lambda desk, ids: None
    """Signs the operator commands that follow genesis."""
    off: Mapping[int, int] = field(default_factory=dict)
    """By node: the first operator command that requires the node to be off."""


class PowerModel:
    """State transitions of the power model for one plan."""

    def __init__(self, plan: Plan, *, make: MakeLedger = Ledger) -> None:
        self._plan = plan
        self._make = make
        self._keys = KeyedHashKeyring()
        rng = random.Random(1)
        self._rng = rng
        self._numbers: dict[str, int] = {}
        """Message numbers, shared by all states."""
        self._signers: list[Signer] = [self._keys.new_signer(rng.randbytes) for _ in range(3)]
        self.ids = [NodeId.of_public_key(one.public_key) for one in self._signers]
        self.places = {node_id: place for place, node_id in enumerate(self.ids)}
        self._keys_of = {
            NodeId.of_public_key(one.public_key): one.public_key for one in self._signers
        }
        slots: dict[str, NodeId | None] = {f"u{at}": one for at, one in enumerate(self.ids)}
        self.desk = SimulatedOperator(FLOORS_WATTS + DYNAMIC_WATTS, slots)
        plan.decrees(self.desk, self.ids)
        self.charters = [
            self.desk.charters(count)[CURRENCY] for count in range(1, self.desk.count + 1)
        ]

    def first(self) -> PowerModelState:
        """Return the initial state: all nodes started and all caps enforced."""
        state = PowerModelState(
            nodes=(),
            said={},
            said_bits=0,
            crashes_left=self._plan.crashes,
            reboots_left=self._plan.reboots,
            refusals_left=self._plan.refusals,
            gifts_left=(1 << len(self._plan.gifts)) - 1,
        )
        state.nodes = tuple(self._born(place) for place in range(3))
        for place, node in enumerate(state.nodes):
            self._live(state, place)
            while node.waiting:
                self._write(state, place)
            self._set_cap(state, place)
            self._let_settle(state, place)
            while node.waiting:
                self._write(state, place)
            node.print_ = node_fingerprint(node)
        return state

    def _born(self, place: int) -> PowerModelNode:
        book = LedgerState(node_id=self.ids[place], currency=CURRENCY)
        return PowerModelNode(ledger=self._open(place, book), book=book, account=Account())

    def _open(self, place: int, book: LedgerState) -> Ledger:
        return self._make(
            book=book,
            signer=self._signers[place],
            verifier=self._keys,
            public_key_of=self._keys_of.get,
            rng=self._rng,
        )

    def _live(self, state: PowerModelState, place: int) -> None:
        """Start a node from its persisted state."""
        node = state.nodes[place]
        self._take(state, place, node.ledger.start(node.now))
        charter = self.charters[node.heard - 1]
        self._take(state, place, node.ledger.hear_charter(charter, node.now))

    def events(self, state: PowerModelState) -> Iterator[Event]:
        """Yield the enabled events."""
        for which, (_, to, _) in enumerate(state.said.values()):
            if not state.nodes[to].is_off:
                yield "deliver", to, which
        for place, node in enumerate(state.nodes):
            if not node.is_off:
                yield from self._own(state, place, node)
        for which, gift in enumerate(self._plan.gifts):
            if state.gifts_left >> which & 1 and not state.nodes[gift.giver].is_off:
                yield "give", gift.giver, which
        for place, node in enumerate(state.nodes):
            if not node.is_off:
                yield from self._ends(state, place, node)

    def _own(self, state: PowerModelState, place: int, node: PowerModelNode) -> Iterator[Event]:
        if node.ledger.deadline() is not None:
            yield "time", place, 0
        if node.waiting:
            yield "disk", place, 0
        allowed = _wanted_watts(node)
        if node.limit_watts != allowed or not node.is_told:
            yield "cap", place, 0
        if node.showing_watts or (node.is_told and node.assumed_watts):
            yield "settle", place, 0
        if node.heard < len(self.charters) and self._may_hear(state, node.heard + 1):
            yield "decree", place, 0

    def _ends(self, state: PowerModelState, place: int, node: PowerModelNode) -> Iterator[Event]:
        """Yield fault events. They come last, since states with unused faults subsume others."""
        if state.refusals_left and node.ledger.view().reserved_shares:
            yield "refuse", place, 0
        if place in self._plan.off:
            yield "off", place, 0
        if state.crashes_left:
            for written in range(len(node.waiting) + 1):
                yield "crash", place, written
                if state.reboots_left:
                    yield "reboot", place, written

    def _may_hear(self, state: PowerModelState, decree: int) -> bool:
        """Allow a retirement only after power-off, and a commit only after acknowledgement."""
        if self.charters[decree - 2].layout.pending and not self.is_committed(state):
            return False
        return all(
            state.nodes[place].is_off for place, needs in self._plan.off.items() if decree >= needs
        )

    def is_committed(self, state: PowerModelState) -> bool:
        """Whether the operator may have committed the layout change and plugged in its loads."""
        return all(node.has_acknowledged for node in state.nodes)

    def happen(self, before: PowerModelState, event: Event) -> PowerModelState:
        """Return the successor without modifying `before`."""
        _, place, _ = event
        state = fork(before, place)
        node = state.nodes[place]
        self._do(state, event)
        node.has_acknowledged |= bool(node.ledger.acknowledged)
        node.print_ = node_fingerprint(node)
        return state

    def _do(self, state: PowerModelState, event: Event) -> None:
        what, place, which = event
        node = state.nodes[place]
        match what:
            case "disk":
                self._write(state, place)
            case "crash" | "reboot":
                self._crash(state, place, which, is_reboot=what == "reboot")
            case "cap":
                self._set_cap(state, place)
            case "settle":
                self._let_settle(state, place)
            case "refuse":
                state.refusals_left -= 1
                self._take(state, place, node.ledger.refused(node.now))
            case "time":
                node.now = max(node.now, node.ledger.deadline() or node.now)
                self._take(state, place, node.ledger.advance(node.now))
            case "decree":
                self._hear_decree(state, place)
            case "off":
                node.is_off = True
            case "give":
                gift = self._plan.gifts[which]
                is_begun, effects = node.ledger.give(self.ids[gift.to], gift.shares, node.now)
                if is_begun:
                    state.gifts_left &= ~(1 << which)
                self._take(state, place, effects)
            case _:
                sender, _, message = tuple(state.said.values())[which]
                effects = node.ledger.receive(self.ids[sender], message, node.now)
                self._take(state, place, effects)

    def _hear_decree(self, state: PowerModelState, place: int) -> None:
        node = state.nodes[place]
        node.heard += 1
        charter = self.charters[node.heard - 1]
        offset = floor_offset_watts(charter, self.ids[place])
        if offset == node.floor_offset_watts:
            self._take(state, place, node.ledger.hear_charter(charter, node.now))
        else:  # like the agent, restart power control when the floor changes
            node.floor_offset_watts = offset
            self._restart(state, place)

    def _write(self, state: PowerModelState, place: int) -> None:
        node = state.nodes[place]
        keep, *rest = node.waiting
        node.waiting = tuple(rest)
        self._put(node, keep)
        _, effects = node.ledger.kept(keep.number, node.now)
        self._take(state, place, effects)

    def _put(self, node: PowerModelNode, keep: AppendEntry) -> None:
        node.book = apply_entry(node.book, keep.entry)
        node.account.read(keep.entry)

    def _crash(self, state: PowerModelState, place: int, written: int, *, is_reboot: bool) -> None:
        node = state.nodes[place]
        state.crashes_left -= 1
        for keep in node.waiting[:written]:
            self._put(node, keep)
        if is_reboot:
            state.reboots_left -= 1
            node.limit_watts, node.showing_watts = MAXIMUM_WATTS, 0
            node.is_gate_open = False
        self._restart(state, place)

    def _restart(self, state: PowerModelState, place: int) -> None:
        node = state.nodes[place]
        node.waiting, node.is_told, node.assumed_watts = (), False, MAXIMUM_WATTS
        node.ledger = self._open(place, node.book)
        self._live(state, place)

    def _set_cap(self, state: PowerModelState, place: int) -> None:
        node = state.nodes[place]
        shown = max(node.showing_watts, node.limit_watts)
        node.limit_watts = _wanted_watts(node)
        node.showing_watts = shown if shown > node.limit_watts else 0
        node.is_told = True
        self._notify_bound(state, place)

    def _let_settle(self, state: PowerModelState, place: int) -> None:
        node = state.nodes[place]
        node.showing_watts = 0
        if node.is_told:
            node.assumed_watts = 0
            self._notify_bound(state, place)

    def _notify_bound(self, state: PowerModelState, place: int) -> None:
        node = state.nodes[place]
        bound = max(node.limit_watts, node.showing_watts, node.assumed_watts)
        bound = max(0, bound - node.floor_offset_watts)
        if bound <= node.ledger.allowance_watts:
            node.is_gate_open = True
        self._take(state, place, node.ledger.bounded(bound, node.now))

    def _take(self, state: PowerModelState, place: int, effects: list[Effect]) -> None:
        node = state.nodes[place]
        for effect in effects:
            match effect:
                case AppendEntry():
                    node.waiting = (*node.waiting, effect)
                case SendLedgerMessage(to=receivers, message=message):
                    for to in receivers:
                        at = self.places[to]
                        words = repr((place, at, *message_key(message)))
                        number = self._numbers.setdefault(words, len(self._numbers))
                        state.said_bits |= 1 << number
                        state.said[number] = (place, at, message)
                case _:
                    pass


def _wanted_watts(node: PowerModelNode) -> int:
    return min(MAXIMUM_WATTS, node.floor_offset_watts + node.ledger.allowance_watts)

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
from cluster.power.ledger.account import AppendEntry, Effect, SendLedgerMessage
from cluster.power.ledger.ledger import Ledger
from cluster.power.ledger.state import LedgerState, apply_entry
from simulations.power.bounded_state import (
    MAXIMUM_WATTS,
    PowerModelNode,
    PowerModelState,
    fork,
    message_key,
    node_fingerprint,
)
from simulations.power.checker import Account
from simulations.power.operator import DOMAIN_ID, FLOOR_WATTS, SimulatedOperator, floor_offset_watts

COUNT = 3
DYNAMIC_WATTS = 1500
FLOORS_WATTS = COUNT * FLOOR_WATTS

Event = tuple[str, int, int]
"""Event kind, node index and a kind-specific argument."""
MakeLedger = Callable[..., Ledger]


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedTransfer:
    """A share transfer that may start once."""

    donor: int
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
    sign_commands: Callable[[SimulatedOperator, Sequence[NodeId]], None] = lambda operator, ids: (
        None
    )
    """Signs the operator commands that follow genesis."""
    off: Mapping[int, int] = field(default_factory=dict)
    """By node: the first operator command that requires the node to be off."""


class PowerModel:
    """State transitions of the power model for one plan.

    `events` lists what may happen next, and `happen` applies one event to a copy of the node
    concerned. `_take` executes a real ledger's effects: entries wait for a `disk` event, and
    messages stay deliverable for ever. The invariants are in `explorer`.
    """

    def __init__(self, plan: Plan, *, make: MakeLedger = Ledger) -> None:
        self._plan = plan
        self._make = make
        self._keys = KeyedHashKeyring()
        rng = random.Random(1)
        self._rng = rng
        self._numbers: dict[str, int] = {}
        """Message numbers, shared by all states."""
        self._signers: list[Signer] = [self._keys.new_signer(rng.randbytes) for _ in range(3)]
        self.ids = [NodeId.of_public_key(signer.public_key) for signer in self._signers]
        self.places = {node_id: index for index, node_id in enumerate(self.ids)}
        self._keys_of = {
            NodeId.of_public_key(signer.public_key): signer.public_key for signer in self._signers
        }
        slots: dict[str, NodeId | None] = {f"u{at}": node_id for at, node_id in enumerate(self.ids)}
        self.operator = SimulatedOperator(FLOORS_WATTS + DYNAMIC_WATTS, slots)
        plan.sign_commands(self.operator, self.ids)
        self.domain_configs = [
            self.operator.domain_configs(count)[DOMAIN_ID]
            for count in range(1, self.operator.count + 1)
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
        state.nodes = tuple(self._new_node(index) for index in range(3))
        for index, node in enumerate(state.nodes):
            self._boot(state, index)
            while node.waiting:
                self._write(state, index)
            self._set_cap(state, index)
            self._let_settle(state, index)
            while node.waiting:
                self._write(state, index)
            node.print_ = node_fingerprint(node)
        return state

    def _new_node(self, index: int) -> PowerModelNode:
        state = LedgerState(node_id=self.ids[index], domain_id=DOMAIN_ID)
        return PowerModelNode(
            ledger=self._open(index, state), ledger_state=state, account=Account()
        )

    def _open(self, index: int, state: LedgerState) -> Ledger:
        return self._make(
            state=state,
            signer=self._signers[index],
            verifier=self._keys,
            public_key_of=self._keys_of.get,
            rng=self._rng,
        )

    def _boot(self, state: PowerModelState, index: int) -> None:
        """Start a node from its persisted state."""
        node = state.nodes[index]
        self._take(state, index, node.ledger.start(node.now))
        config = self.domain_configs[node.records_received - 1]
        self._take(state, index, node.ledger.apply_config(config, node.now))

    def events(self, state: PowerModelState) -> Iterator[Event]:
        """Yield the enabled events."""
        for which, (_, to, _) in enumerate(state.said.values()):
            if not state.nodes[to].is_off:
                yield "deliver", to, which
        for index, node in enumerate(state.nodes):
            if not node.is_off:
                yield from self._node_events(state, index, node)
        for which, gift in enumerate(self._plan.gifts):
            if state.gifts_left >> which & 1 and not state.nodes[gift.donor].is_off:
                yield "give", gift.donor, which
        for index, node in enumerate(state.nodes):
            if not node.is_off:
                yield from self._fault_events(state, index, node)

    def _node_events(
        self, state: PowerModelState, index: int, node: PowerModelNode
    ) -> Iterator[Event]:
        if node.ledger.deadline() is not None:
            yield "time", index, 0
        if node.waiting:
            yield "disk", index, 0
        allowed = _wanted_watts(node)
        if node.limit_watts != allowed or not node.is_reported:
            yield "cap", index, 0
        if node.showing_watts or (node.is_reported and node.assumed_watts):
            yield "settle", index, 0
        if node.records_received < len(self.domain_configs) and self._may_receive(
            state, node.records_received + 1
        ):
            yield "decree", index, 0

    def _fault_events(
        self, state: PowerModelState, index: int, node: PowerModelNode
    ) -> Iterator[Event]:
        """Yield fault events. They come last, since states with unused faults subsume others."""
        if state.refusals_left and node.ledger.view().reserved_shares:
            yield "refuse", index, 0
        if index in self._plan.off:
            yield "off", index, 0
        if state.crashes_left:
            for written in range(len(node.waiting) + 1):
                yield "crash", index, written
                if state.reboots_left:
                    yield "reboot", index, written

    def _may_receive(self, state: PowerModelState, command_index: int) -> bool:
        """Allow a retirement only after power-off, and a commit only after acknowledgement."""
        if self.domain_configs[command_index - 2].layout.pending and not self.is_committed(state):
            return False
        return all(
            state.nodes[index].is_off
            for index, needs in self._plan.off.items()
            if command_index >= needs
        )

    def is_committed(self, state: PowerModelState) -> bool:
        """Whether the operator may have committed the layout change and plugged in its loads."""
        return all(node.has_acknowledged for node in state.nodes)

    def happen(self, before: PowerModelState, event: Event) -> PowerModelState:
        """Return the successor without modifying `before`."""
        _, index, _ = event
        state = fork(before, index)
        node = state.nodes[index]
        self._do(state, event)
        node.has_acknowledged |= bool(node.ledger.acknowledged)
        node.print_ = node_fingerprint(node)
        return state

    def _do(self, state: PowerModelState, event: Event) -> None:
        what, index, which = event
        node = state.nodes[index]
        match what:
            case "disk":
                self._write(state, index)
            case "crash" | "reboot":
                self._crash(state, index, which, is_reboot=what == "reboot")
            case "cap":
                self._set_cap(state, index)
            case "settle":
                self._let_settle(state, index)
            case "refuse":
                state.refusals_left -= 1
                self._take(state, index, node.ledger.handle_cap_refused(node.now))
            case "time":
                node.now = max(node.now, node.ledger.deadline() or node.now)
                self._take(state, index, node.ledger.advance(node.now))
            case "decree":
                self._receive_command(state, index)
            case "off":
                node.is_off = True
            case "give":
                gift = self._plan.gifts[which]
                is_begun, effects = node.ledger.reserve(self.ids[gift.to], gift.shares, node.now)
                if is_begun:
                    state.gifts_left &= ~(1 << which)
                self._take(state, index, effects)
            case _:
                sender, _, message = tuple(state.said.values())[which]
                effects = node.ledger.receive(self.ids[sender], message, node.now)
                self._take(state, index, effects)

    def _receive_command(self, state: PowerModelState, index: int) -> None:
        node = state.nodes[index]
        node.records_received += 1
        config = self.domain_configs[node.records_received - 1]
        offset = floor_offset_watts(config, self.ids[index])
        if offset == node.floor_offset_watts:
            self._take(state, index, node.ledger.apply_config(config, node.now))
        else:  # like the agent, restart power control when the floor changes
            node.floor_offset_watts = offset
            self._restart(state, index)

    def _write(self, state: PowerModelState, index: int) -> None:
        node = state.nodes[index]
        append, *rest = node.waiting
        node.waiting = tuple(rest)
        self._put(node, append)
        _, effects = node.ledger.confirm_persisted(append.number, node.now)
        self._take(state, index, effects)

    def _put(self, node: PowerModelNode, append: AppendEntry) -> None:
        node.ledger_state = apply_entry(node.ledger_state, append.entry)
        node.account.read(append.entry)

    def _crash(self, state: PowerModelState, index: int, written: int, *, is_reboot: bool) -> None:
        node = state.nodes[index]
        state.crashes_left -= 1
        for append in node.waiting[:written]:
            self._put(node, append)
        if is_reboot:
            state.reboots_left -= 1
            node.limit_watts = MAXIMUM_WATTS
            node.showing_watts = 0
            node.is_gate_open = False
        self._restart(state, index)

    def _restart(self, state: PowerModelState, index: int) -> None:
        node = state.nodes[index]
        node.waiting = ()
        node.is_reported = False
        node.assumed_watts = MAXIMUM_WATTS
        node.ledger = self._open(index, node.ledger_state)
        self._boot(state, index)

    def _set_cap(self, state: PowerModelState, index: int) -> None:
        node = state.nodes[index]
        shown = max(node.showing_watts, node.limit_watts)
        node.limit_watts = _wanted_watts(node)
        node.showing_watts = shown if shown > node.limit_watts else 0
        node.is_reported = True
        self._notify_bound(state, index)

    def _let_settle(self, state: PowerModelState, index: int) -> None:
        node = state.nodes[index]
        node.showing_watts = 0
        if node.is_reported:
            node.assumed_watts = 0
            self._notify_bound(state, index)

    def _notify_bound(self, state: PowerModelState, index: int) -> None:
        node = state.nodes[index]
        bound = max(node.limit_watts, node.showing_watts, node.assumed_watts)
        bound = max(0, bound - node.floor_offset_watts)
        if bound <= node.ledger.allowance_watts:
            node.is_gate_open = True
        self._take(state, index, node.ledger.set_bound(bound, node.now))

    def _take(self, state: PowerModelState, index: int, effects: list[Effect]) -> None:
        node = state.nodes[index]
        for effect in effects:
            match effect:
                case AppendEntry():
                    node.waiting = (*node.waiting, effect)
                case SendLedgerMessage(to=receivers, message=message):
                    for to in receivers:
                        at = self.places[to]
                        words = repr((index, at, *message_key(message)))
                        number = self._numbers.setdefault(words, len(self._numbers))
                        state.said_bits |= 1 << number
                        state.said[number] = (index, at, message)
                case _:
                    pass


def _wanted_watts(node: PowerModelNode) -> int:
    return min(MAXIMUM_WATTS, node.floor_offset_watts + node.ledger.allowance_watts)

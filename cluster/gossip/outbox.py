"""Outgoing effects and datagram assembly. Broadcasts are piggybacked in unused space.

The gossip state machine does no I/O. Its components queue *effects* here, such as a datagram to
send, and its caller performs them. A *statement* is a signed message that nodes relay. A
*broadcast* is a statement or operator record that is added to several outgoing datagrams, so that
it spreads through the cluster; `has_news=False` sends a datagram without any.
"""

from collections.abc import Iterable, Sequence

from cluster.base.errors import Misuse
from cluster.base.ids import NodeId
from cluster.gossip.broadcast_queue import BroadcastPriority, BroadcastQueue, retransmit_limit
from cluster.gossip.effects import Effect, Rejected, Send
from cluster.gossip.envelope import PAYLOAD_BYTES_MAX, DropReason
from cluster.gossip.local_node import LocalMember
from cluster.gossip.members import MemberList
from cluster.gossip.messages import Address, Message, OperatorBroadcast, Statement, StatementKind
from cluster.gossip.settings import GossipSettings
from cluster.gossip.wire import encode_message, join_messages

OPAQUE_BYTES_MAX = 1200
"""Largest application message or operator record that fits a datagram with its framing."""
_FRAME_BYTES = 2
"""A payload's format byte and message count."""
_LENGTH_BYTES = 2
"""Each message's length prefix."""
_STATEMENT_FRAME_BYTES = 8
"""Room for a statement's length prefix, tag and msgpack headers."""
_MESSAGES_MAX = 255


class Outbox:
    """Buffers effects until the state machine returns them."""

    def __init__(self, own: LocalMember, settings: GossipSettings, members: MemberList) -> None:
        self._own = own
        self._members = members
        self._settings = settings
        self._effects: list[Effect] = []
        self.broadcasts = BroadcastQueue()
        self.is_urgent = False
        """Whether a broadcast should be sent before the next gossip interval."""

    def emit(self, effect: Effect) -> None:
        """Queue an effect."""
        self._effects.append(effect)

    def reject(self, reason: DropReason, source: Address) -> None:
        """Report dropped input."""
        self._effects.append(Rejected(reason=reason, source=source))

    def drain(self) -> list[Effect]:
        """Remove and return the queued effects, in order."""
        effects = self._effects
        self._effects = []
        return effects

    def send(self, to: Address, messages: Sequence[Message], *, has_news: bool = True) -> None:
        """Send one datagram. Messages that do not fit are dropped, like packet loss."""
        parts: list[bytes] = []
        free_bytes = PAYLOAD_BYTES_MAX - _FRAME_BYTES
        for message in messages:
            encoded = encode_message(message)
            if len(encoded) + _LENGTH_BYTES <= free_bytes:
                parts.append(encoded)
                free_bytes -= len(encoded) + _LENGTH_BYTES
        # Statements and operator records carry their own signatures.
        is_signed = not all(
            isinstance(message, Statement | OperatorBroadcast) for message in messages
        )
        if has_news:
            parts.extend(part for part in self.broadcasts.fill(free_bytes) if part not in parts)
        if parts:
            payload = join_messages(parts[:_MESSAGES_MAX])
            self.emit(Send(to=to, datagram=self._own.seal(payload, is_signed=is_signed)))

    def send_all(self, to: Address, statements: Iterable[Statement], datagrams_max: int) -> None:
        """Pack statements into at most `datagrams_max` datagrams; anti-entropy sends the rest."""
        batch: list[Statement] = []
        used = 0
        for statement in statements:
            size = len(statement.encoded) + _STATEMENT_FRAME_BYTES
            if used + size > PAYLOAD_BYTES_MAX - _FRAME_BYTES:
                self.send(to, batch, has_news=False)
                batch = []
                used = 0
                datagrams_max -= 1
                if datagrams_max <= 0:
                    return
            batch.append(statement)
            used += size
        if batch:
            self.send(to, batch, has_news=False)

    def broadcast(
        self, statement: Statement, priority: BroadcastPriority, subject: NodeId | None = None
    ) -> None:
        """Broadcast a statement."""
        self.broadcast_as(
            broadcast_key(statement.kind, statement.signer, subject), statement, priority
        )

    def broadcast_as(
        self, key: tuple[object, ...], statement: Statement, priority: BroadcastPriority
    ) -> None:
        """Broadcast a statement, replacing any queued under `key`."""
        self.broadcasts.add(key, encode_message(statement), priority, self._copies_count)
        self.is_urgent = self.is_urgent or priority is BroadcastPriority.CLAIM

    def broadcast_record(self, record: bytes) -> None:
        """Broadcast an operator record."""
        encoded = encode_message(OperatorBroadcast(record=record))
        self.broadcasts.add((record,), encoded, BroadcastPriority.CLAIM, self._copies_count)
        self.is_urgent = True

    @property
    def _copies_count(self) -> int:
        size = max(self._members.live_count, self._settings.expected_members_count)
        return retransmit_limit(size, self._settings.transmissions_multiplier)


def broadcast_key(
    kind: StatementKind, signer: NodeId, subject: NodeId | None
) -> tuple[object, ...]:
    """Return the queue key under which a newer statement replaces an older one."""
    if subject is not None:
        return ("claim", signer, subject)
    return ("summary" if kind is StatementKind.SUMMARY else "member", signer)


def check_opaque(opaque: bytes) -> None:
    """Raise `Misuse` if an opaque payload does not fit in a datagram."""
    if len(opaque) > OPAQUE_BYTES_MAX:
        raise Misuse(f"{len(opaque)} bytes do not fit into a datagram; send them by stream")

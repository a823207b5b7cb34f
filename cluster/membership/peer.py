"""The I/O-free membership state machine, combining gossip (liveness) and the roster (trust).

*Gossip* is the datagram protocol that finds out which nodes are alive. The *roster* derives who is
a member from three kinds of *record*: certificate chains, *admissions*, in which a member accepts a
new node, and signed operator commands. Nodes exchange missing records in a *sync* over TLS, and
name the records that they have by short hashes, called fingerprints or `marks`.

It fetches missing certificates, applies operator records and admits callers. Agents and simulations
drive the same code.
"""

import math
import random
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import field
from hashlib import sha256
from typing import TypeAlias

from cluster.base.errors import Malformed, PeerFault
from cluster.base.fields import DecodeError
from cluster.base.ids import NodeId, NodeName
from cluster.base.structs import dataclass, replace
from cluster.gossip import effects as gossip_effects
from cluster.gossip.effects import FetchCertificates, OperatorRecordReceived
from cluster.gossip.inputs import Input
from cluster.gossip.messages import Address, Application, Statement
from cluster.gossip.outbox import OPAQUE_BYTES_MAX
from cluster.gossip.statements import read_statement
from cluster.gossip.swim import Swim
from cluster.gossip.view import GossipView
from cluster.identity.chains import NodeIdentity
from cluster.identity.operator_records import SignedRecord
from cluster.identity.refusals import ValidationFailure
from cluster.membership.records import (
    OFFER_MAX,
    Chain,
    MembershipRecord,
    SyncRequest,
    decode_membership_record,
    decode_membership_records,
    encode_membership_record,
    encode_wanted,
    read_wanted,
    unwrap_statements,
    wrap_statement,
)
from cluster.membership.roster import Roster
from cluster.membership.roster_delta import EMPTY_DELTA, RosterDelta

_PUSH_FANOUT = 8
"""Stream fanout for records too large for a datagram. Each recipient forwards once."""
_RELAYED_AT_START = 16
"""The newest records, which peers may have missed. A sync brings the others."""
_SYNC_SECONDS = 20.0
_SYNC_AFTER_LOSS_SECONDS = 1.0
"""Applies until a sync succeeds."""
_SENDER_SYNC_SECONDS = 1.0
"""The minimum interval between syncs that one sender's unusable records can cause."""
_SENDERS_MAX = 1000
OFFERED_BYTES_MAX = 14 * 1024
"""Leaves room in one frame for the fingerprints."""
OFFERS_BYTES_MAX = 48 * 1024
"""The limit for requests without fingerprints."""


class LogSyncTimer:
    """The timer for operator log syncs.

    After local data loss a sync starts immediately, because a revocation may have been lost.
    """

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.has_lost_records = False
        """Set before `start` if records were lost on disk; cleared by a successful sync."""
        self.due_seconds = math.inf

    def start(self, now: float) -> None:
        """Schedule the first sync."""
        wait_seconds = _SYNC_SECONDS * self._rng.random()
        self.due_seconds = now if self.has_lost_records else now + wait_seconds

    def take_turn(self, now: float) -> bool:
        """Return whether a sync is due and, if so, schedule the next."""
        if now < self.due_seconds:
            return False
        self._schedule_next(now)
        return True

    def record_sync(self, now: float) -> None:
        """Record a successful sync. Every sync includes missing operator records."""
        self.has_lost_records = False
        self._schedule_next(now)

    def _schedule_next(self, now: float) -> None:
        interval_seconds = _SYNC_AFTER_LOSS_SECONDS if self.has_lost_records else _SYNC_SECONDS
        # Wide jitter desynchronizes nodes that joined together.
        self.due_seconds = now + interval_seconds * (0.5 + self._rng.random())


@dataclass(frozen=True, slots=True, kw_only=True)
class StartSync:
    """Sync membership records with a peer over a stream. Empty `node_ids` requests all."""

    address: Address
    node_ids: tuple[NodeId, ...] = ()
    offered: tuple[bytes, ...] = field(repr=False, default=())


@dataclass(frozen=True, slots=True, kw_only=True)
class PersistRecords:
    """Persist new membership records."""

    records: tuple[MembershipRecord, ...] = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorRecordAccepted:
    """A new operator record was accepted."""

    record: SignedRecord


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalNodeExcluded:
    """An operator removed or revoked the local node."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Alarm:
    """A one-time alert for operators."""

    line: str


Effect: TypeAlias = (
    gossip_effects.Effect
    | StartSync
    | PersistRecords
    | OperatorRecordAccepted
    | LocalNodeExcluded
    | Alarm
)


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerView:
    """A snapshot of cluster membership."""

    gossip: GossipView
    identities: Mapping[NodeId, NodeIdentity]
    """All admitted nodes, including those not yet seen in gossip."""
    withdrawn: Mapping[NodeId, str]
    shared_names: Mapping[NodeName, tuple[NodeId, ...]]
    waiting: tuple[NodeIdentity, ...]
    """Nodes awaiting operator approval."""
    forgotten: frozenset[tuple[NodeName, NodeId]]
    """Name bindings that an operator has released."""
    alarms: tuple[str, ...]
    """Unresolved operator log forks and rejected admissions."""
    operator_records_count: int
    operator_records_waiting_count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """A stream client that has proved possession of its certificate's key."""

    chain: Chain
    address: Address | None
    """The advertised address."""
    offered: tuple[bytes, ...] = field(repr=False, default=())


class Peer:
    """The membership state machine of one node.

    `Swim` knows which members are live, and `Roster` knows which nodes are trusted. This class
    connects them in both directions: `_translate` handles the gossip effects that need the roster,
    and `_apply_delta` passes each change of the roster on to gossip.

    Records that are too large or too many for gossip travel in a *sync*, an RPC that the caller
    performs on `StartSync`. The client uses `request_for`, `merge_records` and `offers_for`; the
    server uses `admit` and `sync_response`.
    """

    def __init__(self, *, swim: Swim, roster: Roster, own: NodeIdentity, rng: random.Random):
        self.gossip = swim
        """For queries only; make changes through this object."""
        self._roster = roster
        roster.advertised_chain_hash = swim.queries.advertised_chain_hash
        self._own = own
        self._rng = rng
        self.sync_timer = LogSyncTimer(rng)
        self._synced_seconds: dict[Address, float] = {}

    @property
    def roster(self) -> Roster:
        """The roster of admitted nodes."""
        return self._roster

    def start(self, now: float, *, now_unix_seconds: int) -> list[Effect]:
        """Apply persisted records, self-admit if founding the cluster, and contact the seeds."""
        effects: list[Effect] = list(self.gossip.trust(self._roster.member_identities(), None, now))
        for node_id, reason in self._roster.withdrawals().items():
            effects += self._exclude(node_id, reason, now)
        for record in self._roster.log.records[-_RELAYED_AT_START:]:
            effects += self._relay(record, now)
        effects += self._apply_delta(
            self._roster.admit_founder(now_unix_seconds=now_unix_seconds), None, now
        )
        self._announce_log()
        effects += self._translate(self.gossip.start(now), now)
        self.sync_timer.start(now)
        return effects

    def receive(self, event: Input, now: float) -> list[Effect]:
        """Handle a network input."""
        return self._translate(self.gossip.receive(event, now), now)

    def advance(self, now: float) -> list[Effect]:
        """Run due timers."""
        effects = self._translate(self.gossip.advance(now), now)
        if self.gossip.deadline() is not None and self.sync_timer.take_turn(now):
            effects += self._sync_with_random_members((), 1, now)
        return effects

    def deadline(self) -> float | None:
        """Return when `advance` is next due; None after leaving."""
        due = self.gossip.deadline()
        return None if due is None else min(due, self.sync_timer.due_seconds)

    def view(self, now: float) -> PeerView:
        """Return a snapshot of cluster membership."""
        roster = self._roster
        return PeerView(
            gossip=self.gossip.view(now),
            identities=roster.identities(),
            withdrawn=roster.withdrawals(),
            shared_names=roster.shared_names(),
            waiting=roster.waiting(),
            forgotten=roster.log.forgotten,
            alarms=roster.active_alarms(),
            operator_records_count=len(roster.log.records),
            operator_records_waiting_count=len(roster.log.waiting),
        )

    def admit(
        self, callers: Sequence[Caller], now: float, *, now_unix_seconds: int
    ) -> tuple[list[Effect], Mapping[Chain, ValidationFailure]]:
        """Admit eligible callers as a batch; return effects and rejections.

        Raises:
            Malformed: a chain cannot be parsed.
        """
        delta = self._roster.learn(
            decode_membership_records(part for caller in callers for part in caller.offered)
        )
        admitted, refused = self._roster.admit(
            [caller.chain for caller in callers], now_unix_seconds=now_unix_seconds
        )
        effects = self._apply_delta(delta.joined(admitted), None, now)
        for caller in callers:
            if caller.chain not in refused:
                statements = parse_statements(caller.offered)
                effects += self._translate(
                    self.gossip.trust((), caller.address, now, words=statements), now
                )
        return effects, refused

    def identity_of(self, chain: Chain) -> NodeIdentity:
        """Return an admitted chain's identity, or raise `PeerFault`."""
        identity = self._roster.identity_by(chain)
        if identity is None:
            raise PeerFault(
                "the certificate does not belong to a member; run `esnode cluster join`"
            )
        return identity

    def sync_response(self, request: SyncRequest) -> tuple[bytes, ...]:
        """Build the response to a member's sync request.

        It has the missing records of the requested nodes and of this node, their latest gossip
        statements, and a request for records that only the caller has. It also has the records of
        rejected admissions, which gossip does not spread.
        """
        store = self._roster.record_store
        # No IDs means all nodes, so a full sync must stay empty.
        requested = (*request.node_ids, self._own.node_id) if request.node_ids else ()
        unknown = store.nodes_with_missing_records(requested, request.marks)
        statements = self.gossip.statements_about(dict.fromkeys((self._own.node_id, *unknown)))
        if requested:
            flagged = self._roster.admission_results.flagged
            requested += tuple(entry.admission.record.node_id for entry in flagged)
        marks = (*request.marks, *store.marks_in(request.buckets))

        # Claims come last, because a claim counts only if its signer is a known member.
        member_statements = [statement for statement in statements if not statement.is_claim]
        claims = [statement for statement in statements if statement.is_claim]
        parts = (
            *(wrap_statement(statement.encoded) for statement in member_statements),
            *self._roster.records_for(requested, marks, request.digests),
            *(wrap_statement(statement.encoded) for statement in claims),
        )
        lacking = store.lacking(request.marks)
        return (*parts, encode_wanted(lacking)) if lacking else parts

    def offers_for(self, parts: Sequence[bytes]) -> list[SyncRequest]:
        """Build follow-up requests carrying the records that a response asked for."""
        records = self._roster.record_store.by_marks(read_wanted(parts))
        if not records:
            return []
        digests, _ = self._roster.record_store.summary()
        requests = build_push_requests(records, self._own.node_id)
        return [replace(request, digests=digests) for request in requests]

    def operator_records_response(self, request: SyncRequest) -> tuple[bytes, ...]:
        """Return only operator records, so that an excluded caller learns of its exclusion."""
        return self._roster.operator_records(request.marks, request.digests)

    def request_for(self, sync: StartSync) -> SyncRequest:
        """Build the request for a sync."""
        statements = (
            wrap_statement(statement.encoded)
            for statement in self.gossip.statements_about((self._own.node_id,))
        )
        digests, marks = self._roster.record_store.summary()
        request = build_sync_request(
            sync.node_ids,
            marks=marks,
            records=(*statements, *sync.offered, *self._roster.local_records()),
        )
        return replace(request, digests=digests, buckets=self._roster.record_store.buckets())

    def merge_records(
        self, parts: Sequence[bytes], source: Address | None, now: float, *, are_news: bool = True
    ) -> list[Effect]:
        """Merge records from a sync or the local operator.

        Clear `are_news` for a full sync, so that its statements are not rebroadcast.
        """
        if source is not None:
            self.sync_timer.record_sync(now)
        new = (part for part in parts if not self._roster.record_store.has(part))
        delta = self._roster.learn(decode_membership_records(new))
        return self._apply_delta(
            delta, source, now, statements=parse_statements(parts), should_broadcast=are_news
        )

    def submit_operator_record(
        self, record: SignedRecord, now: float
    ) -> tuple[list[Effect], ValidationFailure | None]:
        """Apply and broadcast a locally submitted operator record, or return its rejection."""
        refused = self._roster.validate_record(record)
        if refused is not None:
            return [], refused
        addresses = self.gossip.reconnector.addresses()
        delta = self._roster.learn([record])
        effects = self._apply_delta(delta, None, now)
        records = tuple(reversed(self._roster.operator_records())) if delta.excluded else ()
        for node_id, _ in delta.excluded:
            # Notify the excluded node directly, since members now ignore it.
            if (address := addresses.get(node_id)) is not None:
                own_ids = (self._own.node_id,)
                effects.append(StartSync(address=address, node_ids=own_ids, offered=records))
        return effects, None

    def push_records(self, records: Iterable[MembershipRecord], now: float) -> list[Effect]:
        """Push local records, such as a renewed certificate, to several members."""
        delta = self._roster.learn(records)
        effects = self._apply_delta(delta, None, now)
        return effects + self._sync_with_random_members(
            self._roster.local_records(), _PUSH_FANOUT, now
        )

    def set_seeds(self, seeds: Sequence[Address], now: float) -> list[Effect]:
        """Replace the seed addresses."""
        return self._translate(self.gossip.set_seeds(seeds, now), now)

    def publish_state(self, state: bytes, now: float) -> list[Effect]:
        """Send the local state to rack peers. Call once per second."""
        return self._translate(self.gossip.publish_state(state, now), now)

    def publish_summary(self, payload: bytes, now: float) -> list[Effect]:
        """Broadcast the rack summary."""
        return self._translate(self.gossip.publish_summary(payload, now), now)

    def send_application(self, to: NodeId, message: Application, now: float) -> list[Effect]:
        """Send a best-effort application message. Raises `Misuse` if it exceeds a datagram."""
        return self._translate(self.gossip.send_application(to, message, now), now)

    def move(self, addresses: tuple[Address, ...], now: float) -> list[Effect]:
        """Advertise new addresses."""
        return self._translate(self.gossip.move(addresses, now), now)

    def leave(self, now: float) -> list[Effect]:
        """Start a graceful leave."""
        return self._translate(self.gossip.leave(now), now)

    def _translate(self, effects: Iterable[gossip_effects.Effect], now: float) -> list[Effect]:
        """Handle gossip effects that need the roster, and pass the rest through."""
        translated: list[Effect] = []
        for effect in effects:
            match effect:
                case FetchCertificates(address=ask, node_ids=node_ids):
                    translated.append(StartSync(address=ask, node_ids=node_ids))
                case OperatorRecordReceived(record=record, source=source):
                    translated += self._handle_record(record, source, now)
                case _:
                    translated.append(effect)
        return translated

    def _handle_record(self, data: bytes, source: Address, now: float) -> list[Effect]:
        """Merge an operator record that arrived by gossip."""
        try:
            record = decode_membership_record(data)
        except Malformed:
            return []
        if not isinstance(record, SignedRecord):
            return []
        if self._roster.record_store.has(data):
            return []
        delta = self._roster.learn([record])
        effects = self._apply_delta(delta, None, now)
        is_waiting = any(other.hash == record.hash for other in self._roster.log.waiting)
        last_sync_seconds = self._synced_seconds.get(source, -math.inf)
        if (delta is EMPTY_DELTA or is_waiting) and now - last_sync_seconds > _SENDER_SYNC_SECONDS:
            # The signer or predecessor is unknown; sync with the sender.
            if len(self._synced_seconds) > _SENDERS_MAX:
                self._synced_seconds.clear()
            self._synced_seconds[source] = now
            effects.append(StartSync(address=source, node_ids=(self._own.node_id,)))
        return effects

    def _apply_delta(
        self,
        delta: RosterDelta,
        source: Address | None,
        now: float,
        *,
        statements: Sequence[Statement] = (),
        should_broadcast: bool = True,
    ) -> list[Effect]:
        """Apply a roster change, exclusions before additions."""
        effects: list[Effect] = []
        if delta.membership_records:
            effects.append(PersistRecords(records=delta.membership_records))
            self._announce_log()
        for record in delta.records:
            effects += self._relay(record, now)
            effects.append(OperatorRecordAccepted(record=record))
        for node_id, reason in delta.excluded:
            effects += self._exclude(node_id, reason, now)
        for identity in delta.readmitted:
            effects += self._translate(self.gossip.readmit(identity, now), now)
        if delta.introduced or statements or source is not None:
            # Also for a known peer, which may have lost track of this node.
            introduced = (*delta.introduced, *delta.readmitted)
            trust_effects = self.gossip.trust(
                introduced, source, now, words=statements, are_news=should_broadcast
            )
            effects += self._translate(trust_effects, now)
        effects += [Alarm(line=line) for line in delta.alarms]
        return effects

    def _announce_log(self) -> None:
        """Digest the valid records. The log's heads stand for all records before them."""
        roster = self._roster
        hashes = sorted(record.hash for record in (*roster.log.heads, *roster.limit_log.records))
        digest = int.from_bytes(sha256(b"".join(hashes)).digest()[:4])
        self.gossip.set_log_digest(digest or 1)  # 0 means that there is no digest

    def _exclude(self, node_id: NodeId, reason: str, now: float) -> list[Effect]:
        if node_id == self._own.node_id:
            return [LocalNodeExcluded(reason=reason)]
        return self._translate(self.gossip.exclude(node_id, reason, now), now)

    def _relay(self, record: SignedRecord, now: float) -> list[Effect]:
        encoded = encode_membership_record(record)
        if len(encoded) <= OPAQUE_BYTES_MAX:
            return self._translate(self.gossip.relay_operator_record(encoded, now), now)
        return self._sync_with_random_members((encoded,), _PUSH_FANOUT, now)

    def _sync_with_random_members(
        self, offered: tuple[bytes, ...], count: int, now: float
    ) -> list[Effect]:
        members = self.gossip.queries.members.draw(self._rng, count)
        addresses = filter(None, (member.address for member in members))
        own_ids = (self._own.node_id,)
        return [
            StartSync(address=address, node_ids=own_ids, offered=offered) for address in addresses
        ]


def build_sync_request(
    node_ids: tuple[NodeId, ...], *, marks: tuple[bytes, ...], records: Iterable[bytes]
) -> SyncRequest:
    """Build a request with as many of the leading records as fit."""
    offered: list[bytes] = []
    left_bytes = OFFERED_BYTES_MAX
    for record in dict.fromkeys(records):
        left_bytes -= len(record)
        if left_bytes < 0:
            break  # the peer can request the rest
        offered.append(record)
    return SyncRequest(node_ids=node_ids, marks=marks, offered=tuple(offered))


def build_push_requests(records: Iterable[bytes], own_id: NodeId) -> list[SyncRequest]:
    """Split records across as many requests as needed."""
    batches: list[list[bytes]] = []
    left_bytes = 0
    for record in records:
        if not batches or len(batches[-1]) >= OFFER_MAX or len(record) > left_bytes:
            batches.append([])
            left_bytes = OFFERS_BYTES_MAX
        batches[-1].append(record)
        left_bytes -= len(record)
    return [SyncRequest(node_ids=(own_id,), offered=tuple(batch)) for batch in batches]


def parse_statements(parts: Iterable[bytes]) -> tuple[Statement, ...]:
    """Parse the gossip statements in a sync message, skipping malformed ones."""
    statements: list[Statement] = []
    for encoded in unwrap_statements(parts):
        try:
            statement = read_statement(encoded)
        except DecodeError:
            continue
        if statement is not None:
            statements.append(statement)
    return tuple(statements)

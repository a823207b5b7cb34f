"""Handlers for incoming gossip messages.

A *statement* is a message that its origin signed, and that others relay. A *claim* is a statement
that a member is suspect or has failed; the member *refutes* it by signing a higher version. The
*digest* is a hash of a node's member records. If two digests differ, *anti-entropy* repairs the
difference, starting with a *summary* of partial hashes. *Operator records* are signed commands that
every node stores.

Replies go to the source address. Suspect and failed senders receive the claims against them so that
they can refute; senders with a different digest receive a summary.
"""

import hashlib
import math

from cluster.base.fields import DecodeError
from cluster.base.ids import NodeId
from cluster.gossip.effects import Deliver, FetchCertificates, OperatorRecordReceived
from cluster.gossip.entry import RecordSlot
from cluster.gossip.envelope import DropReason, Envelope, parse_envelope
from cluster.gossip.failure_detector import FailureDetector, claims
from cluster.gossip.graceful_leave import GracefulLeave
from cluster.gossip.messages import (
    Ack,
    Address,
    Application,
    BucketSummary,
    DigestPage,
    Message,
    Nack,
    OperatorBroadcast,
    Ping,
    PingRequest,
    Relayed,
    StateDigest,
    Statement,
)
from cluster.gossip.outbox import Outbox
from cluster.gossip.reconcile import Reconciler
from cluster.gossip.settings import GossipSettings
from cluster.gossip.state_merge import StateMerger
from cluster.gossip.wire import decode_payload

_WARN_SECONDS = 0.5
"""Minimum interval between corrections to one member: claims, its newer record or a challenge."""
_SUMMARY_SECONDS = 0.2
"""Minimum interval between answering summaries from one peer."""
_SEEN_MAX = 4096
_STATE_DATAGRAMS_MAX = 8
_VALID_RECORDS_MAX = 256
_OFFERED_MAX = 4
"""Operator records that accompany the answer to one summary."""
_RECORDS_PER_SECOND = 20.0
_RECORDS_MAX = 64.0
"""Burst limit for verifying untrusted operator records. Valid records are refunded."""


class GossipHandlers:
    """Dispatches incoming messages and sends replies.

    `answer` passes most messages on: probes to `FailureDetector`, anti-entropy to `Reconciler`, and
    statements to `StateMerger`. Operator records are opaque here. The caller verifies each new one,
    and `cache_record` then retains the valid ones for peers that missed them.
    """

    def __init__(
        self,
        *,
        settings: GossipSettings,
        outbox: Outbox,
        merger: StateMerger,
        detector: FailureDetector,
        reconciler: Reconciler,
        graceful_leave: GracefulLeave,
    ) -> None:
        self.views_equal_total = 0
        self.views_different_total = 0
        """Pings and acks whose digest differed from the local digest."""
        self._graceful_leave = graceful_leave
        self._settings = settings
        self._outbox = outbox
        self._merger = merger
        self._detector = detector
        self._reconciler = reconciler
        self._summary_answered_seconds: dict[NodeId, float] = {}
        self._seen_record_hashes: dict[bytes, None] = {}
        self._valid_records: dict[bytes, None] = {}
        self._record_tokens = _RECORDS_MAX
        self._tokens_refilled_seconds = 0.0

    def answer(self, message: Message, envelope: Envelope, source: Address, now: float) -> None:
        """Handle one message of an accepted datagram."""
        match message:
            case Ping():
                self._answer_ping(message, envelope.sender, source, now)
            case Ack(nonce=nonce, view_digest=digest):
                if self._detector.handle_ack(nonce, envelope.sender, envelope.datagram, now):
                    self._merger.authenticator.anchor(envelope.sender)
                    self._graceful_leave.handle_ack(nonce)
                    self._compare_logs(message.log_digest, source, now)
                    if self._may_sync(envelope.sender, digest, now):
                        self._outbox.send(source, [self._reconciler.summary()])
            case PingRequest():
                requester = self._merger.members.get(envelope.sender)
                if requester is not None:
                    self._detector.handle_probe_request(message, requester, source, now)
            case Nack(nonce=nonce):
                self._detector.handle_nack(nonce, envelope.sender)
            case Relayed(datagram=datagram):
                self._handle_relayed(datagram, source, now)
            case BucketSummary():
                answered_seconds = self._summary_answered_seconds.get(envelope.sender, -math.inf)
                if now - answered_seconds >= _SUMMARY_SECONDS:
                    self._summary_answered_seconds[envelope.sender] = now
                    self._reconciler.answer_summary(message, source)
                    self._offer_records(source)
            case DigestPage():
                self._reconciler.answer_page(message, source)
            case StateDigest():
                self._answer_states(message, envelope.sender, source)
            case OperatorBroadcast(record=record):
                self._handle_record(record, source, now)
            case Application():
                self._deliver(message, envelope.sender, source, now)
            case Statement():
                self._merger.merge_statement(message, source, now)

    def answer_stale_incarnation(self, datagram: bytes, source: Address, now: float) -> None:
        """Send a node with a stale incarnation its latest record, so it can advance past it.

        A replay also triggers this reply, which is rate-limited and reveals no secret.
        """
        envelope = parse_envelope(datagram, self._merger.cluster_id)
        if isinstance(envelope, DropReason):
            return
        entry = self._merger.records.get(RecordSlot.MEMBER, envelope.sender)
        member = self._merger.members.get(envelope.sender)
        if entry is None or member is None or envelope.version.epoch >= entry.version.epoch:
            return
        if now - member.warned_seconds >= _WARN_SECONDS:
            member.warned_seconds = now
            self._outbox.send_all(source, entry.statements, 1)

    def cache_record(self, record: bytes) -> None:
        """Cache a valid operator record to offer to peers whose digest differs."""
        self._mark_record(record)
        self._record_tokens += 1  # a valid record does not count against the rate limit
        if len(self._valid_records) >= _VALID_RECORDS_MAX:
            self._valid_records.pop(next(iter(self._valid_records)))
        self._valid_records[record] = None

    def _offer_records(self, to: Address) -> None:
        # A peer that missed a removal has a different digest only until it receives the record.
        offered = list(self._valid_records)[:_OFFERED_MAX]
        # Move them to the end, so that the records take turns.
        for record in offered:
            self._valid_records[record] = self._valid_records.pop(record)
        if offered:
            self._outbox.send(
                to, [OperatorBroadcast(record=record) for record in offered], has_news=False
            )

    def _mark_record(self, record: bytes) -> None:
        """Mark a record as seen, so it is not verified again."""
        if len(self._seen_record_hashes) >= _SEEN_MAX:
            self._seen_record_hashes.pop(next(iter(self._seen_record_hashes)))
        self._seen_record_hashes[hashlib.sha256(record).digest()] = None

    def _answer_ping(self, ping: Ping, sender: NodeId, source: Address, now: float) -> None:
        member = self._merger.members.get(sender)
        digest = self._merger.records.digest
        if ping.target != self._merger.own_id:
            return
        ack = Ack(
            nonce=ping.nonce, view_digest=digest, log_digest=self._merger.records.log_digest.value
        )
        if ping.is_bare:
            self._outbox.send(source, [ack], has_news=False)
            return
        reply: list[Message] = [ack]
        if member is not None and member.claims and now - member.warned_seconds >= _WARN_SECONDS:
            member.warned_seconds = now
            reply.extend(claims(member))
        if self._may_sync(sender, ping.view_digest, now):
            reply.append(self._reconciler.summary())
        self._outbox.send(source, reply)
        self._compare_logs(ping.log_digest, source, now)

    def _compare_logs(self, digest: int, source: Address, now: float) -> None:
        if self._merger.records.log_digest.is_sync_due(digest, now):
            # Every sync brings the missing operator records.
            self._outbox.emit(FetchCertificates(address=source, node_ids=(self._merger.own_id,)))

    def _may_sync(self, sender: NodeId, digest: int, now: float) -> bool:
        """Whether to start anti-entropy: the digests differ, and the last exchange is
        not recent.
        """
        member = self._merger.members.get(sender)
        if digest == self._merger.records.digest:
            self.views_equal_total += 1
            return False
        self.views_different_total += 1
        if member is None:
            return True
        if now - member.synced_seconds < self._settings.sync_interval_seconds:
            return False
        member.synced_seconds = now
        return True

    def _handle_relayed(self, datagram: bytes, source: Address, now: float) -> None:
        awaited = self._detector.probe_target()
        if awaited is None:
            return
        opened = self._merger.authenticator.open_relayed(datagram, awaited, source, now)
        if isinstance(opened, DropReason):
            self._outbox.reject(opened, source)
            return
        try:
            messages = decode_payload(opened.payload)
        except DecodeError:
            self._outbox.reject(DropReason.MALFORMED, source)
            return
        for message in messages:
            if isinstance(message, Ack):
                self._detector.handle_relayed_ack(message.nonce, now)

    def _answer_states(self, request: StateDigest, sender: NodeId, source: Address) -> None:
        requester = self._merger.members.get(sender)
        if requester is None or not self._merger.members.is_rack_peer(requester):
            return
        newer: list[Statement] = []
        for entry in request.entries:
            stored = self._merger.records.get(RecordSlot.STATE, entry.node_id)
            if stored is not None and stored.version > entry.version:
                newer.extend(stored.statements)
        self._outbox.send_all(source, newer, _STATE_DATAGRAMS_MAX)

    def _handle_record(self, record: bytes, source: Address, now: float) -> None:
        if hashlib.sha256(record).digest() in self._seen_record_hashes:
            return
        elapsed = now - self._tokens_refilled_seconds
        self._tokens_refilled_seconds = now
        tokens = self._record_tokens + max(0.0, elapsed) * _RECORDS_PER_SECOND
        self._record_tokens = min(_RECORDS_MAX, tokens)
        if self._record_tokens < 1:
            self._outbox.reject(DropReason.BUDGET, source)  # gossip or a stream sync retries
            return
        self._record_tokens -= 1
        self._mark_record(record)
        self._outbox.emit(OperatorRecordReceived(record=record, source=source))

    def _deliver(self, message: Application, sender: NodeId, source: Address, now: float) -> None:
        if self._merger.authenticator.is_anchored(sender):
            self._outbox.emit(Deliver(sender=sender, message=message))
            return
        # Possibly a replay from before startup: challenge the sender with a nonce.
        self._outbox.reject(DropReason.UNANCHORED, source)
        member = self._merger.members.get(sender)
        if member is not None and now - member.warned_seconds >= _WARN_SECONDS:
            member.warned_seconds = now
            self._detector.send_ping(member, [], now)

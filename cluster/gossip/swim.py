"""The deterministic, I/O-free SWIM state machine. Callers execute its effects in order.

SWIM is a membership protocol without a central server: each node pings random members to detect
failures, and gossips what it learns.

Terms:

- A *statement* is signed by its origin, and relayed unchanged. A *member record* is the statement
  in which a node gives its name, rack and addresses.
- A *version* orders one node's statements: its *incarnation* (`Version.epoch`), which rises with
  each start, and then a sequence number.
- A *claim* is a statement that one version of another member is suspect or has failed. The subject
  *refutes* it by signing a higher version.
- A member is *live* while it is alive or suspect.
- *High-water marks* are the versions that this node has seen, persisted to reject replays.

Invariant: no node speaks for another. Until an operator removes a node, only its own signature
changes its record or its version, and a claim about it holds only until it refutes. Nodes that
exchange datagrams converge on the same member records, in any order of delivery.

1. Each node stores every member's latest signed record (`records`). Updates are gossiped to random
   members and piggybacked on other datagrams (`broadcast_queue`).
2. Pings and acks carry a membership digest. A mismatch starts anti-entropy (`reconcile`).
3. One member is probed per interval (`failure_detector`). An unresponsive member becomes suspect,
   then failed (`suspicions`), unless it signs a higher version (`refutation`).
4. Node states go directly to rack peers (`states`).
5. A node that was paused or is overloaded has not read its acks. It therefore suspects no member
   for `suppression_seconds` after each such stall.

Certificates are outside this package: the caller fetches and validates them, and then calls
`Swim.trust`.
"""

import math
import random
from collections.abc import Iterable, Mapping, Sequence

from cluster.base.fields import DecodeError
from cluster.base.ids import NodeId
from cluster.base.signatures import Signer, Verifier
from cluster.gossip.broadcast_queue import BroadcastPriority
from cluster.gossip.contacts import Reconnector
from cluster.gossip.effects import Effect, HighWaterMark, Paused
from cluster.gossip.envelope import DropReason, claimed_sender
from cluster.gossip.failure_detector import FailureDetector
from cluster.gossip.graceful_leave import GracefulLeave
from cluster.gossip.handlers import GossipHandlers
from cluster.gossip.high_water_marks import HighWaterMarkWriter
from cluster.gossip.inputs import Backlog, Datagram, Input, PortUnreachable
from cluster.gossip.local_node import LocalIdentity, LocalMember
from cluster.gossip.member_identity import MemberIdentity
from cluster.gossip.members import MemberList
from cluster.gossip.messages import (
    Address,
    Application,
    OperatorBroadcast,
    RackSummary,
    Statement,
    StatementKind,
)
from cluster.gossip.outbox import Outbox, check_opaque
from cluster.gossip.queries import GossipQueries
from cluster.gossip.reconcile import Reconciler
from cluster.gossip.refutation import Refuter
from cluster.gossip.settings import GossipSettings
from cluster.gossip.shared_baseline import EMPTY_BASELINE, SharedBaseline
from cluster.gossip.state_merge import StateMerger
from cluster.gossip.statements import summary_body
from cluster.gossip.states import StateExchange
from cluster.gossip.suspicions import SuspicionTracker
from cluster.gossip.view import GossipView
from cluster.gossip.wire import decode_payload

_URGENT_PER_SPEEDUP = 16
"""Each time that this many claims are queued, about two datagrams, gossip speeds up by one step."""
_SPEEDUP_MAX = 5


class Swim:
    """The gossip state machine of one node.

    The caller feeds it network input with `receive`, and calls `advance` when `deadline` is due.
    This class paces gossip, reacts to pauses of the process, and connects these components:

    - `LocalMember` signs. `MemberList` holds the other members and their status.
    - `StateMerger` authenticates statements and applies them. `GossipHandlers` answers all
      messages.
    - `FailureDetector` probes, `SuspicionTracker` weighs the evidence, and `Refuter` defends this
      node.
    - `Reconciler` repairs lost broadcasts, and `Reconnector` retries seeds and failed members.
    - `StateExchange`, `HighWaterMarkWriter` and `GracefulLeave` each run one periodic task.
    - `GossipQueries` builds read-only views.

    All of them queue their effects in one `Outbox`. A method that has queued effects ends in
    `_finish`, which takes the follow-up steps and empties that queue.
    """

    def __init__(
        self,
        *,
        identity: LocalIdentity,
        signer: Signer,
        verifier: Verifier,
        rng: random.Random,
        settings: GossipSettings | None = None,
        seeds: Sequence[Address] = (),
        marks: Mapping[NodeId, HighWaterMark] | None = None,
        baseline: SharedBaseline = EMPTY_BASELINE,
    ) -> None:
        self._settings = settings or GossipSettings()
        self._rng = rng
        self._own = LocalMember(identity, signer)
        self._members = MemberList(self._own.node_id, identity.member_identity.rack, baseline)
        self._outbox = Outbox(self._own, self._settings, self._members)
        self._suspicions = SuspicionTracker(
            own=self._own, settings=self._settings, outbox=self._outbox, members=self._members
        )
        self._merger = StateMerger(
            own=self._own,
            settings=self._settings,
            outbox=self._outbox,
            suspicions=self._suspicions,
            verifier=verifier,
            marks=marks or {},
            baseline=baseline,
        )
        self._detector = FailureDetector(
            settings=self._settings,
            outbox=self._outbox,
            members=self._members,
            suspicions=self._suspicions,
            records=self._merger.records,
            own_id=self._own.node_id,
            rng=rng,
        )
        self._reconciler = Reconciler(self._merger.records, self._outbox, self._suspicions, rng)
        self._build_exchanges(tuple(seeds))
        self._due_seconds = math.inf
        """When `advance` is next due. A call much later than that reveals a local pause."""
        self._next_gossip_seconds = 0.0
        self._joining_until_seconds = -math.inf
        """Until when this node counts as newly joined."""

    def start(self, now: float) -> list[Effect]:
        """Start the timers and contact the seeds."""
        self._members.start(now)
        self._detector.start(now)
        self.reconnector.due_seconds = now
        self._states.start(now)
        self._high_water_marks.start(now)
        self._next_gossip_seconds = now
        self._run_timers(now)
        return self._finish(now)

    def receive(self, event: Input, now: float) -> list[Effect]:
        """Handle a network input."""
        if self._graceful_leave.is_over:
            return []
        self._detect_pause(now)
        match event:
            case Datagram(source=source, data=data):
                self._handle_datagram(data, source, now)
            case PortUnreachable(address=address):
                self._detector.handle_port_unreachable(address, now)
            case Backlog(waited_seconds=waited_seconds):
                # Input can be seconds old even when timers fire on time.
                if waited_seconds > self._settings.busy_seconds:
                    self._detector.suppress_suspicion(now + self._settings.suppression_seconds)
        return self._finish(now)

    def advance(self, now: float) -> list[Effect]:
        """Run due timers."""
        if self._graceful_leave.is_over:
            return []
        self._detect_pause(now)
        self._run_timers(now)
        return self._finish(now)

    def deadline(self) -> float | None:
        """Return when `advance` is next due; None if nothing is, as after leaving."""
        return None if self._due_seconds == math.inf else self._due_seconds

    def _next_due(self) -> float:
        """Return the earliest deadline of all components."""
        if self._graceful_leave.is_over:
            return math.inf
        components = (
            self.reconnector,
            self._states,
            self._high_water_marks,
            self._graceful_leave,
            self._refuter,
        )
        due = min(self._detector.deadline(), *(component.due_seconds for component in components))
        suspicion_end = self._suspicions.next_end()
        if suspicion_end is not None:  # no suspicion expires while suspicion is suppressed
            due = min(due, max(suspicion_end, self._detector.suppressed_until_seconds))
        if self._outbox.broadcasts and self._members.live_count:
            due = min(due, self._next_gossip_seconds)
        return due

    @property
    def digest(self) -> int:
        """The membership digest, equal on nodes with the same member records."""
        return self._merger.records.digest

    def set_log_digest(self, digest: int) -> None:
        """Set the operator records' digest. Later pings carry it, and a mismatch starts a sync."""
        self._merger.records.log_digest.update(digest)

    def view(self, now: float) -> GossipView:
        """Return a full snapshot. `queries` offers cheaper partial views."""
        return self.queries.view(now)

    def statements_about(self, node_ids: Iterable[NodeId]) -> tuple[Statement, ...]:
        """Return the statements to send with these nodes' certificates in a stream sync."""
        return self._reconciler.statements_about(node_ids)

    def trust(
        self,
        identities: Iterable[MemberIdentity],
        source: Address | None,
        now: float,
        *,
        words: Iterable[Statement] = (),
        are_news: bool = True,
    ) -> list[Effect]:
        """Trust validated identities from a peer, or from disk if `source` is None.

        `words` are the accompanying statements. Clear `are_news` for a full sync, so that they are
        not rebroadcast.
        """
        was_alone = not self._members.live_count
        for identity in identities:
            if not self._merger.is_excluded(identity.node_id):
                self._merger.trust(identity, now, are_news=are_news)
        # Identities from disk have no source address.
        self._merger.merge_statements(words, source or Address(""), now, are_news=are_news)
        if was_alone and self._members.live_count:
            # This node has just joined, perhaps with many others, so peers may be slow to answer.
            self._detector.start_join_grace(now)
            self._joining_until_seconds = now + self._settings.newcomer_seconds
        if source is not None and not self.reconnector.is_live_at(source):
            # The source is not a live member yet. Introduce this node, and start anti-entropy.
            self._outbox.send(source, [self._own.member, self._reconciler.summary()])
        return self._finish(now)

    def set_seeds(self, seeds: Sequence[Address], now: float) -> list[Effect]:
        """Replace the seed addresses after name resolution."""
        self.reconnector.set_seeds(seeds)
        return self._finish(now)

    def exclude(self, node_id: NodeId, reason: str, now: float) -> list[Effect]:
        """Exclude a node that an operator removed or revoked."""
        self._merger.exclude(node_id, reason, now)
        return self._finish(now)

    def readmit(self, identity: MemberIdentity, now: float) -> list[Effect]:
        """Readmit a removed node that has a new valid certificate."""
        self._merger.readmit(identity, now)
        return self._finish(now)

    def relay_operator_record(self, record: bytes, now: float) -> list[Effect]:
        """Broadcast a verified operator record at top priority.

        Raises:
            Misuse: the record exceeds `OPAQUE_BYTES_MAX` and must go over a stream.
        """
        check_opaque(record)
        self._handlers.cache_record(record)
        self._outbox.broadcast_record(record)
        return self._finish(now)

    def publish_state(self, state: bytes, now: float) -> list[Effect]:
        """Send the local state to rack peers. Call once per second."""
        self._states.publish(state)
        return self._finish(now)

    def publish_summary(self, payload: bytes, now: float) -> list[Effect]:
        """Broadcast the rack summary. Only the rack's live node with the lowest ID calls this."""
        summary = RackSummary(rack=self._own.identity.rack, payload=payload)
        statement = self._own.sign_next(StatementKind.SUMMARY, summary_body(summary))
        self._merger.records.put(statement)
        self._outbox.broadcast(statement, BroadcastPriority.SUMMARY)
        return self._finish(now)

    def send_application(self, to: NodeId, message: Application, now: float) -> list[Effect]:
        """Send a best-effort application message. Raises `Misuse` above `OPAQUE_BYTES_MAX`."""
        check_opaque(message.payload)
        member = self._members.get(to)
        if member is not None and member.address is not None:
            self._outbox.send(member.address, [message])
        return self._finish(now)

    def move(self, addresses: tuple[Address, ...], now: float) -> list[Effect]:
        """Advertise new addresses."""
        self._refuter.announce(self._own.move(addresses))
        return self._finish(now)

    def leave(self, now: float) -> list[Effect]:
        """Start a graceful leave; `LeaveEnded` signals completion."""
        self._refuter.announce(self._own.leave())
        self._graceful_leave.begin(self._rng, now)
        return self._finish(now)

    def _build_exchanges(self, seeds: tuple[Address, ...]) -> None:
        """Build the components that depend on the member list and failure detector."""
        self._states = StateExchange(
            own=self._own,
            settings=self._settings,
            outbox=self._outbox,
            members=self._members,
            records=self._merger.records,
            rng=self._rng,
        )
        self._high_water_marks = HighWaterMarkWriter(
            settings=self._settings,
            outbox=self._outbox,
            members=self._members,
            stored_marks=self._merger.stored_marks,
        )
        self._graceful_leave = GracefulLeave(
            own=self._own,
            settings=self._settings,
            outbox=self._outbox,
            members=self._members,
            detector=self._detector,
        )
        self.reconnector = Reconnector(
            own=self._own,
            settings=self._settings,
            outbox=self._outbox,
            members=self._members,
            detector=self._detector,
            seeds=seeds,
            rng=self._rng,
        )
        self._refuter = Refuter(
            own=self._own,
            settings=self._settings,
            outbox=self._outbox,
            merger=self._merger,
            suspicions=self._suspicions,
            detector=self._detector,
            reconnector=self.reconnector,
            rng=self._rng,
        )
        self._handlers = GossipHandlers(
            graceful_leave=self._graceful_leave,
            settings=self._settings,
            outbox=self._outbox,
            merger=self._merger,
            detector=self._detector,
            reconciler=self._reconciler,
        )
        self.queries = GossipQueries(
            own=self._own,
            settings=self._settings,
            merger=self._merger,
            detector=self._detector,
            graceful_leave=self._graceful_leave,
            refuter=self._refuter,
            handlers=self._handlers,
        )

    def _handle_datagram(self, data: bytes, source: Address, now: float) -> None:
        """Authenticate and decode a datagram, and pass its messages to the handlers."""
        envelope = self._merger.authenticator.open(data, source, now)
        if isinstance(envelope, DropReason):
            self._outbox.reject(envelope, source)
            if envelope is DropReason.UNKNOWN:
                self.reconnector.request_certificates(claimed_sender(data), source, now)
            elif envelope is DropReason.REPLAYED:
                # The sender may have restarted without its last incarnation number.
                self._handlers.answer_stale_incarnation(data, source, now)
            return
        try:
            messages = decode_payload(envelope.payload)
        except DecodeError:
            self._outbox.reject(DropReason.MALFORMED, source)
            return
        for message in messages:
            # An unsigned datagram proves nothing about its sender, so it may carry only messages
            # that have their own signatures.
            if not envelope.is_signed and not isinstance(message, Statement | OperatorBroadcast):
                self._outbox.reject(DropReason.NOT_ALLOWED, source)
                return
            self._handlers.answer(message, envelope, source, now)

    def _run_timers(self, now: float) -> None:
        self._detector.advance(now)
        if now >= self._detector.suppressed_until_seconds:
            self._suspicions.expire(now)
        if now >= self.reconnector.due_seconds:
            self.reconnector.advance(now)
        if now >= self._states.due_seconds:
            self._states.advance(now)
        if now >= self._high_water_marks.due_seconds:
            self._high_water_marks.advance(now)
            self._merger.forget(now)  # reaps removed members
        if self._outbox.broadcasts and now >= self._next_gossip_seconds:
            self._gossip(now)
        if now >= self._graceful_leave.due_seconds:
            self._graceful_leave.advance(now)

    def _finish(self, now: float) -> list[Effect]:
        """Finish a call and return its effects. Any call may be the first after a pause."""
        self._detect_pause(now)
        if not self._graceful_leave.has_started:
            self._refuter.advance(now)
        self._merger.request_missing_certificates()
        self._high_water_marks.check_membership(now)
        if self._outbox.is_urgent:
            self._outbox.is_urgent = False
            self._next_gossip_seconds = min(
                self._next_gossip_seconds, now + self._settings.eager_seconds
            )
        effects = self._outbox.drain()
        # Clamp to now, so that newly due work is not mistaken for a pause.
        self._due_seconds = max(self._next_due(), now)
        return effects

    def _gossip(self, now: float) -> None:
        """Send queued broadcasts to a few random members."""
        # Gossip faster when claims pile up, as after a rack failure.
        speedup = min(_SPEEDUP_MAX, 1 + self._outbox.broadcasts.urgent_count // _URGENT_PER_SPEEDUP)
        self._next_gossip_seconds = now + self._settings.gossip_interval_seconds / speedup
        for member in self._members.draw(self._rng, self._settings.fanout_count):
            if member.address is not None:
                self._outbox.send(member.address, [])  # the outbox fills it with broadcasts

    def _detect_pause(self, now: float) -> None:
        """Keep this node's own lateness from being blamed on its peers.

        A slightly late timer means CPU starvation, and only suppresses suspicion. A very late one
        means that the process was stopped, so its probes and its view are outdated too.
        """
        is_joining_or_busy = now < max(
            self._detector.suppressed_until_seconds, self._joining_until_seconds
        )
        late_seconds = now - self._due_seconds
        if late_seconds > self._settings.busy_seconds:
            self._detector.suppress_suspicion(now + self._settings.suppression_seconds)
        if late_seconds <= self._settings.pause_seconds:
            return

        self._due_seconds = math.inf  # so that `_finish` does not report the same pause again
        self._outbox.emit(Paused(pause_seconds=late_seconds))
        self._detector.restart_after_pause(now)
        self._suspicions.restart_after_pause(now)
        # Peers probably suspected this node during the pause, so refute preemptively. During a mass
        # join or an overload, that would only add to the load.
        if not self._graceful_leave.has_started and not is_joining_or_busy:
            self._refuter.announce(self._own.refute())
        # Catch up on the changes that were missed.
        for member in self._members.draw(self._rng, self._settings.fanout_count):
            if member.address is not None:
                self._outbox.send(member.address, [self._reconciler.summary()])

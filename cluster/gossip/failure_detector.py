"""SWIM probing with Lifeguard's local health awareness.

In the SWIM protocol, nodes detect failures by pinging each other. A *helper* is a member that pings
the target on this node's behalf, and answers with the target's ack or with a *nack*. To *accuse* a
member is to broadcast a signed *claim* that it is suspect; the member *refutes* that by signing a
higher version. Lifeguard adds a *local health* score: a node that seems to be slow itself lengthens
its timeouts.

Each probe interval, one member is pinged. After an adaptive timeout it is pinged again, directly
and through helpers; if still silent when the interval ends, it is suspected. Relayed acks carry the
target's signature, so a helper can drop them but not forge them.
"""

import math
import random
from dataclasses import field

from cluster.base.ids import NodeId
from cluster.base.members import MemberState
from cluster.base.structs import dataclass
from cluster.gossip.local_health import LocalHealth
from cluster.gossip.members import Member, MemberList
from cluster.gossip.messages import (
    Address,
    Evidence,
    Message,
    Nack,
    Ping,
    PingRequest,
    Relayed,
    Version,
)
from cluster.gossip.outbox import Outbox
from cluster.gossip.probe_targets import ProbeTargetSelector
from cluster.gossip.records import StatementTable
from cluster.gossip.settings import GossipSettings
from cluster.gossip.suspicions import SuspicionTracker

_DIRECT_RATIO_MAX = 0.6
"""Maximum fraction of the interval for the direct probe; indirect probes need the rest."""
_REMIND_SECONDS = 1.0
"""Interval between extra pings to members that the local node suspects."""
_CLAIMS_SHOWN = 2
"""How many claims against a member a ping to it carries."""
_SLOWER_RATIO = 5.0
"""Ratio of slowest to fastest join time among 50 agents on a busy machine."""
_SILENT_RATIO = 3
"""Above this ratio of silent to responsive new members, assume overload rather than failure."""
_READING_SECONDS = 0.04
"""Time for all agents on a two-core machine to validate one more joining member."""
_INDIRECT_PROBES_MAX = 64
_PENDING_PINGS_MAX = 64


@dataclass(slots=True, kw_only=True)
class ProbeRound:
    """A locally initiated probe: direct first, then retried directly and indirectly."""

    target: NodeId
    version: Version
    """The target's version when probed; a timeout is no evidence against a later version."""
    address: Address
    nonce: int
    began_seconds: float
    retry_seconds: float
    """When the direct phase times out."""
    ends_seconds: float
    is_indirect: bool = False
    """Whether the indirect phase has started."""
    is_refused: bool = False
    """Whether the target's host answered with port unreachable."""
    helpers: dict[NodeId, None] = field(default_factory=dict)
    nacks: dict[NodeId, None] = field(default_factory=dict)
    """The helpers that reported that they could not reach the target either."""

    @property
    def due_seconds(self) -> float:
        """The deadline of the current phase."""
        return self.ends_seconds if self.is_indirect else self.retry_seconds


@dataclass(slots=True, kw_only=True)
class IndirectProbe:
    """An indirect probe performed for another member."""

    requester: NodeId
    reply_to: Address
    target: NodeId
    address: Address
    nack_seconds: float


@dataclass(slots=True, kw_only=True)
class PendingPing:
    """A ping whose timeout is ignored, as used for reconnecting and leaving."""

    target: NodeId
    sent_seconds: float


class FailureDetector:
    """Probes members and suspects those that do not respond.

    It tracks three kinds of outstanding ping: its own `ProbeRound`, of which there is at most one;
    each `IndirectProbe` that it performs as a helper; and each `PendingPing` that another component
    needs an ack for. Only the first two can lead to an accusation, and neither does while suspicion
    is suppressed.
    """

    def __init__(
        self,
        *,
        settings: GossipSettings,
        outbox: Outbox,
        members: MemberList,
        suspicions: SuspicionTracker,
        records: StatementTable,
        own_id: NodeId,
        rng: random.Random,
    ) -> None:
        self._settings = settings
        self._outbox = outbox
        self._members = members
        self._suspicions = suspicions
        self._records = records
        self._rng = rng
        self.health = LocalHealth(settings.health_max_score)
        self.suppressed_until_seconds = 0.0
        self._began_seconds = 0.0
        self._join_grace_seconds = 0.0
        """How long a new member that has never responded is assumed to be joining."""
        self.answered_seconds: float | None = None
        """Time of the last response from any peer, or of startup."""
        self._round: ProbeRound | None = None
        self._indirect_probes: dict[int, IndirectProbe] = {}
        self._pending_pings: dict[int, PendingPing] = {}
        self._own_id = own_id
        self._targets = ProbeTargetSelector(
            settings=settings, members=members, own_id=own_id, rng=rng
        )
        self._next_round_seconds = 0.0
        self._remind_seconds = math.inf

    def start(self, now: float) -> None:
        """Start probing at a random offset."""
        if self.answered_seconds is None:
            self.answered_seconds = self._began_seconds = now
        self._next_round_seconds = now + self._rng.random() * self._settings.probe_interval_seconds

    def restart_after_pause(self, now: float) -> None:
        """Discard outstanding probes after a local pause."""
        self._round = None
        self._indirect_probes.clear()
        self._pending_pings.clear()
        self.suppress_suspicion(now + self._settings.suppression_seconds)
        self.start(now)

    def suppress_suspicion(self, until_seconds: float) -> None:
        """Suppress suspicion until the given time, because the local node may be at fault."""
        self.suppressed_until_seconds = max(self.suppressed_until_seconds, until_seconds)

    def start_join_grace(self, now: float) -> None:
        """Start a grace period after joining, scaled by how long the local join took."""
        self.suppress_suspicion(now + self._settings.arrival_seconds)
        slowest_seconds = _SLOWER_RATIO * (now - self._began_seconds)
        self._join_grace_seconds = min(slowest_seconds, self._settings.newcomer_seconds)
        # Probes would slow down other joining nodes, which are still validating the member list.
        reading_seconds = _READING_SECONDS * self._members.live_count
        self._next_round_seconds = now + min(reading_seconds, self._settings.arrival_seconds)

    def deadline(self) -> float:
        """Return when `advance` is next due."""
        due = min(self._next_round_seconds, self._remind_seconds)
        if self._round is not None:
            due = min(due, self._round.due_seconds)
        for indirect in self._indirect_probes.values():
            due = min(due, indirect.nack_seconds)
        return due

    def advance(self, now: float) -> None:
        """Run due timers."""
        self._expire_indirect_probes(now)
        probe = self._round
        if probe is not None and now >= probe.due_seconds:
            if not probe.is_indirect:
                probe.is_indirect = True
                # While suspicion is suppressed, peers may be overloaded; retries would add load.
                if now >= self.suppressed_until_seconds:
                    self._start_indirect_phase(probe, now)
            if now >= probe.ends_seconds:
                self._end_unanswered_round(probe, now)
        if now >= self._next_round_seconds:
            self._begin_round(now)
        if now >= self._remind_seconds:
            self._remind(now)

    def send_ping(self, member: Member, extra: list[Message], now: float) -> int | None:
        """Send a ping that cannot cause suspicion. Return its nonce, or None without an address."""
        if member.address is None:
            return None
        if len(self._pending_pings) >= _PENDING_PINGS_MAX:
            self._pending_pings.pop(next(iter(self._pending_pings)))
        nonce = self._rng.getrandbits(64)
        self._pending_pings[nonce] = PendingPing(target=member.node_id, sent_seconds=now)
        if member.pings_since_refusal is not None:
            member.pings_since_refusal += 1
        self._outbox.send(member.address, [self._ping(nonce, member), *claims(member), *extra])
        return nonce

    def handle_ack(self, nonce: int, sender: NodeId, datagram: bytes, now: float) -> bool:
        """Handle an ack; return whether it matches a locally initiated ping."""
        indirect = self._indirect_probes.get(nonce)
        if indirect is not None and indirect.target == sender:
            del self._indirect_probes[nonce]
            self._outbox.send(indirect.reply_to, [Relayed(datagram=datagram)], has_news=False)
        probe = self._round
        pending = self._pending_pings.get(nonce)
        if pending is not None and pending.target == sender:
            del self._pending_pings[nonce]
        elif probe is not None and (probe.nonce, probe.target) == (nonce, sender):
            self._end_answered_round(probe, now)
        else:
            return False
        self._record_contact(sender, now)
        return True

    def probe_target(self) -> NodeId | None:
        """Return the current probe's target, whose ack a helper may relay."""
        return None if self._round is None else self._round.target

    def handle_relayed_ack(self, nonce: int, now: float) -> bool:
        """Handle a verified relayed ack; return whether it matches the current probe."""
        probe = self._round
        if probe is None or probe.nonce != nonce:
            return False
        self._round = None
        self.health.probe_succeeded()
        self._record_contact(probe.target, now)
        return True

    def handle_nack(self, nonce: int, helper: NodeId) -> None:
        """Record that a helper's indirect probe failed."""
        if self._round is not None and self._round.nonce == nonce and helper in self._round.helpers:
            self._round.nacks[helper] = None

    def handle_probe_request(
        self, request: PingRequest, requester: Member, reply_to: Address, now: float
    ) -> None:
        """Perform an indirect probe for another member."""
        target = self._members.get(request.target)
        if (
            target is None
            or target.address is None
            or len(self._indirect_probes) >= _INDIRECT_PROBES_MAX
        ):
            return
        # Ignore the request's address, so peers cannot direct pings at arbitrary hosts.
        self._indirect_probes[request.nonce] = IndirectProbe(
            requester=requester.node_id,
            reply_to=reply_to,
            target=target.node_id,
            address=target.address,
            nack_seconds=now + self._settings.probe_timeout_max_seconds,
        )
        ping = self._ping(request.nonce, target, is_bare=True)
        self._outbox.send(target.address, [ping, *claims(target)])

    def handle_port_unreachable(self, address: Address, now: float) -> None:
        """Handle ICMP port unreachable. It is evidence only for an outstanding probe."""
        self.answered_seconds = now  # the host is reachable, so this node is not isolated
        for nonce, pending in list(self._pending_pings.items()):
            member = self._members.get(pending.target)
            if member is not None and member.address == address:
                member.pings_since_refusal = 0
                del self._pending_pings[nonce]
        probe = self._round
        if probe is not None and probe.address == address and not probe.is_refused:
            probe.is_refused = True
            self._accuse(probe.target, Evidence.REFUSED, now, now)
            if not probe.is_indirect:
                self._start_indirect_phase(probe, now)
        for nonce, indirect in list(self._indirect_probes.items()):
            if indirect.address == address:
                self._accuse(indirect.target, Evidence.REFUSED, now, now)
                self._nack(nonce, indirect)

    def _begin_round(self, now: float) -> None:
        interval = self._settings.probe_interval_seconds * self.health.factor
        self._next_round_seconds = now + interval
        target = self._targets.next(now)
        if target is None or target.address is None:
            return
        timeout = target.round_trips.timeout_seconds(self._settings) * self.health.factor
        self._round = ProbeRound(
            target=target.node_id,
            version=target.version,
            address=target.address,
            nonce=self._rng.getrandbits(64),
            began_seconds=now,
            retry_seconds=now + min(timeout, _DIRECT_RATIO_MAX * interval),
            ends_seconds=now + interval,
        )
        self._outbox.send(target.address, [self._ping(self._round.nonce, target), *claims(target)])

    def _start_indirect_phase(self, probe: ProbeRound, now: float) -> None:
        probe.is_indirect = True
        target = self._members.get(probe.target)
        if target is None:
            return
        target.misses_count += 1
        for helper in self._pick_helpers(target):
            if helper.address is not None:
                probe.helpers[helper.node_id] = None
                request = PingRequest(nonce=probe.nonce, target=probe.target, address=probe.address)
                self._outbox.send(helper.address, [request])
        if not probe.is_refused:
            self._outbox.send(probe.address, [self._ping(probe.nonce, target), *claims(target)])

    def _pick_helpers(self, target: Member) -> list[Member]:
        """Pick helpers for indirect probes, avoiding suspects in case of a mass failure."""
        count = self._settings.helpers_count
        drawn = self._members.draw(self._rng, 3 * count, target.node_id)
        return sorted(drawn, key=_is_not_alive)[:count]

    def _end_unanswered_round(self, probe: ProbeRound, now: float) -> None:
        self._round = None
        target = self._members.get(probe.target)
        if target is None or probe.retry_seconds < self.suppressed_until_seconds:
            return  # the probe was not retried, and one lost ack is not evidence
        last_contact_seconds = target.last_contact_seconds
        if last_contact_seconds is not None and last_contact_seconds > probe.began_seconds:
            return  # the target has made contact in another way
        if target.version != probe.version:
            return  # refuted or restarted during the probe
        if last_contact_seconds is None and self._may_be_joining(target, now):
            return
        # A missing nack from a suspect helper does not count against local health.
        alive_helpers = [node_id for node_id in probe.helpers if self._is_alive(node_id)]
        silent_helpers = [node_id for node_id in alive_helpers if node_id not in probe.nacks]
        self.health.probe_failed(
            helpers_asked_count=len(probe.helpers),
            nacks_count=len(probe.helpers) - len(silent_helpers),
        )
        if not probe.is_refused:
            self._accuse(probe.target, Evidence.SILENCE, probe.began_seconds, now)

    def _may_be_joining(self, target: Member, now: float) -> bool:
        """Whether a member that never responded may still be joining.

        True within the join grace period, or if most new members are silent.
        """
        if now - target.changed_seconds < self._join_grace_seconds:
            return True
        since = now - self._settings.newcomer_seconds
        newcomers = [member for member in self._members if member.changed_seconds > since]
        contacted_count = sum(member.last_contact_seconds is not None for member in newcomers)
        silent_count = sum(
            member.last_contact_seconds is None and member.misses_count > 0 for member in newcomers
        )
        return silent_count > _SILENT_RATIO * contacted_count

    def _is_alive(self, node_id: NodeId) -> bool:
        member = self._members.get(node_id)
        return member is not None and not _is_not_alive(member)

    def _end_answered_round(self, probe: ProbeRound, now: float) -> None:
        self._round = None
        self.health.probe_succeeded()
        target = self._members.get(probe.target)
        if target is not None:
            target.misses_count = 0
            if not probe.is_indirect:
                # After a retry, it is unknown which ping the ack answers.
                target.round_trips.add(now - probe.began_seconds)

    def _record_contact(self, node_id: NodeId, now: float) -> None:
        self.answered_seconds = now
        member = self._members.get(node_id)
        if member is not None:
            member.last_contact_seconds = now

    def _accuse(self, node_id: NodeId, evidence: Evidence, started_at: float, now: float) -> None:
        member = self._members.get(node_id)
        if member is not None and now >= self.suppressed_until_seconds:
            self._suspicions.accuse(member, evidence, started_at, now)
            self._remind_seconds = min(self._remind_seconds, now + _REMIND_SECONDS)

    def _remind(self, now: float) -> None:
        """Notify a suspect directly, in case the broadcast did not reach it."""
        accused = [
            member
            for member in self._members.suspects
            if member.suspicion is not None and self._own_id in member.suspicion.accusers
        ]
        self._remind_seconds = now + _REMIND_SECONDS if accused else math.inf
        if accused:
            self.send_ping(self._rng.choice(accused), [], now)

    def _expire_indirect_probes(self, now: float) -> None:
        for nonce, indirect in list(self._indirect_probes.items()):
            if now >= indirect.nack_seconds:
                self._nack(nonce, indirect)

    def _nack(self, nonce: int, indirect: IndirectProbe) -> None:
        del self._indirect_probes[nonce]
        self._outbox.send(indirect.reply_to, [Nack(nonce=nonce)])

    def _ping(self, nonce: int, target: Member, *, is_bare: bool = False) -> Ping:
        return Ping(
            nonce=nonce,
            target=target.node_id,
            view_digest=self._records.digest,
            is_bare=is_bare,
            log_digest=self._records.log_digest.value,
        )


def claims(member: Member) -> list[Message]:
    """Return the latest claims against a member, to send to it for refutation."""
    statements: list[Message] = list(member.claims.values())
    return statements[-_CLAIMS_SHOWN:]


def _is_not_alive(member: Member) -> bool:
    return member.status is not MemberState.ALIVE

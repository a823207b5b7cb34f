"""Rate-limited contact attempts to seeds, failed members and unknown senders.

A *seed* is a configured address through which a node finds the cluster. Normal probes go only to
live members, so this module is what joins a new node, and what reunites the two sides of a network
partition.

Attempts continue indefinitely, because a partition can heal at any time.
"""

import math
import random
from collections.abc import Iterable

from cluster.base.ids import NodeId
from cluster.gossip.effects import FetchCertificates
from cluster.gossip.failure_detector import FailureDetector
from cluster.gossip.local_node import LocalMember
from cluster.gossip.members import MemberList
from cluster.gossip.messages import Address
from cluster.gossip.outbox import Outbox
from cluster.gossip.settings import GossipSettings

_STRANGERS_PER_SECOND = 20.0
_STRANGERS_MAX = 100.0
"""The rate and the burst of certificate requests to unknown senders."""
_TRIES_MAX = 16
"""Failed members that are contacted at once, after this node may have been cut off."""
_HURRY_SECONDS = 0.1
"""Coalesces several accusations into one attempt."""


class Reconnector:
    """Schedules join and reconnect attempts."""

    def __init__(
        self,
        *,
        own: LocalMember,
        settings: GossipSettings,
        outbox: Outbox,
        members: MemberList,
        detector: FailureDetector,
        seeds: tuple[Address, ...],
        rng: random.Random,
    ) -> None:
        self._own = own
        self._settings = settings
        self._outbox = outbox
        self._members = members
        self._detector = detector
        self._seeds = seeds
        self._answering: dict[Address, NodeId] = {}
        """The node that answered at each seed, which may be a secondary or shared address."""
        self._rng = rng
        self._request_tokens = _STRANGERS_MAX
        self._tokens_refilled_seconds = 0.0
        self._hurried_seconds = -math.inf
        self._is_hurried = False
        """Whether the next attempt was brought forward by `reconnect_soon`."""
        self.due_seconds = math.inf

    def set_seeds(self, seeds: Iterable[Address]) -> None:
        """Replace the seed addresses."""
        self._seeds = tuple(seeds)
        self._answering.clear()

    def record_seed_answer(self, seed: Address, node_id: NodeId) -> None:
        """Record which node answered at a seed; it may be the local node."""
        member = self._members.get(node_id)
        if seed in self._seeds and (member is None or member.address != seed):
            self._answering[seed] = node_id

    def is_live_at(self, address: Address) -> bool:
        """Whether a live member advertises this address or answered there as a seed."""
        responder = self._answering.get(address)
        # A shared address may reach another node next time, so a lone node keeps trying.
        is_own = responder == self._own.node_id and self._members.live_count > 0
        is_answered = is_own or (responder is not None and responder in self._members.live_ids)
        return is_answered or self._members.is_live_at(address)

    def addresses(self) -> dict[NodeId, Address]:
        """Return the advertised address of each member, in any status."""
        return {
            member.node_id: member.address for member in self._members if member.address is not None
        }

    def reconnect_soon(self, now: float) -> None:
        """Reconnect early after being suspected: the local node may have been partitioned."""
        if now - self._hurried_seconds >= self._settings.join_interval_seconds:
            self._hurried_seconds = now
            self._is_hurried = True
            self.due_seconds = min(self.due_seconds, now + _HURRY_SECONDS)

    def advance(self, now: float) -> None:
        """Contact a failed member (several if most failed) and a missing seed (all if alone)."""
        is_alone = not self._members.live_count
        settings = self._settings
        failed = self._members.failed
        # If most members failed, the local node was probably cut off and must rediscover each.
        may_be_cut_off = len(failed) > self._members.live_count or self._is_hurried
        is_urgent = is_alone or may_be_cut_off
        self._is_hurried = False

        # The factor adds up to 25% of jitter either way, so that nodes do not retry in step.
        wait_seconds = (
            settings.join_interval_seconds if is_urgent else settings.reconnect_interval_seconds
        )
        self.due_seconds = now + wait_seconds * (0.75 + 0.5 * self._rng.random())
        ping_count = min(len(failed), _TRIES_MAX if may_be_cut_off else 1)
        for member in self._rng.sample(failed, ping_count):
            self._detector.send_ping(member, [self._own.member], now)

        # A seed at whose address no member is live may belong to a part of the cluster that this
        # node has lost.
        missing_seeds = [
            address
            for address in self._seeds
            if address != self._own.address and not self.is_live_at(address)
        ]
        if missing_seeds and not is_alone:
            missing_seeds = [self._rng.choice(missing_seeds)]
        for seed in missing_seeds:
            self._outbox.emit(FetchCertificates(address=seed))

    def request_certificates(self, claimed: NodeId, source: Address, now: float) -> None:
        """Request an unknown sender's certificates, subject to a rate limit."""
        elapsed = now - self._tokens_refilled_seconds
        self._tokens_refilled_seconds = now
        tokens = self._request_tokens + elapsed * _STRANGERS_PER_SECOND
        self._request_tokens = min(_STRANGERS_MAX, tokens)
        if self._request_tokens >= 1:
            self._request_tokens -= 1
            self._outbox.emit(FetchCertificates(address=source, node_ids=(claimed,)))

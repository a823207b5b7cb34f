"""Chooses one node to send the alerts for each URL, without a leader election.

Among the live nodes that have a URL, the one with the lowest ID sends. Every other one follows the
nearest such node below it, and copies the list of announced alerts from there. When the sender
dies, its follower finds nobody below, and continues from that list. When the sender returns, it
stands by until the follower has handed the list back.

A partition can give each side a sender. Repeating an alert is then preferred to losing it.

A node is *below* another if its ID is lower. An alert is *announced* once the receiver has been
told that it is firing.
"""

import hashlib
import hmac
from collections.abc import Awaitable, Callable, Sequence
from typing import Annotated

import msgspec
import structlog
import trio

from cluster.base.ids import NodeId
from esnode.agent.alerts.tracker import (
    ANNOUNCED_MAX,
    AlertKey,
    AlertTracker,
    Announced,
    Change,
    Observation,
    key_of,
)
from esnode.base.clock import unix_seconds
from esnode.base.inputs.errors import shortened_list
from esnode.control.alerts.delivery import RESEND_SECONDS, Notification, Receiver
from esnode.federation.calls import Call
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.codecs import as_json
from esnode.federation.fanout import CONCURRENT_REQUESTS_MAX
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.views.text.alert_advice import full_advice

log = structlog.get_logger("esnode.alerts")

ROUND_SECONDS = 5.0
_FAR_ROUND_SECONDS = 30.0
"""For a node that is not next in line."""
_JOBS_NAMED_MAX = 10
_STANDBY_ROUNDS = 3
"""Rounds without a node below, before sending: one lost answer is not a death."""
_PAUSE_SECONDS_PER_MEMBER = 0.006
"""The sender builds the cluster status; among 10,000 members, only once a minute."""


class SenderState(msgspec.Struct, kw_only=True):
    """The request and the reply."""

    proof: Annotated[str, msgspec.Meta(max_length=64)] = ""
    """Shows that the node has the URL, which may be a secret. Empty: the node does not."""
    is_sender: bool = False
    follows_nobody: bool = False
    """The node sends, or stands by to. Its follower is next in line."""
    announced: Annotated[list[Announced], msgspec.Meta(max_length=ANNOUNCED_MAX + 1)] = []


SENDER_STATE = Call("alert-sender/1", as_json(SenderState), as_json(SenderState))


class AlertSender:
    """Delivers alerts to one URL, or stands by to take that over.

    Each round, the node looks for a node to follow: the nearest one with a lower ID that has the
    same URL. After more than `_STANDBY_ROUNDS` rounds without one, it sends. `AlertTracker` decides
    what is due, and `receiver` delivers it.
    """

    def __init__(
        self,
        url: str,
        receiver: Receiver,
        peers: ClusterPeers,
        observe: Callable[[], Awaitable[Observation | None]],
        cluster_name: Callable[[], str],
        incarnation_of: Callable[[NodeId], int | None],
        jobs_to_notify: Callable[[AlertKey], Awaitable[list[str]]],
    ) -> None:
        self._jobs_to_notify = jobs_to_notify
        self.receiver = receiver
        self._url = url.encode(errors="replace")
        self._peers = peers
        self._observe = observe
        self._cluster_name = cluster_name
        self._incarnation_of = incarnation_of
        self._tracker = AlertTracker()
        self._rounds_alone = 0
        self._followed: PeerNode | None = None
        self._is_next = True
        self._without_url: dict[NodeId, int | None] = {}
        """By incarnation: a node's URLs change only when its agent restarts."""
        self._send_at = 0.0
        self._resend_at = 0.0

    @property
    def is_sender(self) -> bool:
        """Whether this node delivers the alerts now."""
        return self._rounds_alone > _STANDBY_ROUNDS

    async def run(self) -> None:
        """Follow or send, until cancelled."""
        while True:
            seconds = ROUND_SECONDS
            if await self._follow():
                self._rounds_alone = 0
                seconds = ROUND_SECONDS if self._is_next else _FAR_ROUND_SECONDS
            else:
                self._rounds_alone += 1
            if self.is_sender and trio.current_time() >= self._send_at:
                await self._send()
                pause_seconds = _PAUSE_SECONDS_PER_MEMBER * len(self._peers.members())
                self._send_at = trio.current_time() + pause_seconds
            await trio.sleep(seconds)

    def answer(self, asker: NodeId, request: SenderState) -> SenderState | None:
        """Answer a follower; None if it asks about another URL."""
        if not self._is_proof(request.proof, asker):
            return None
        is_standing_by = self._followed is None and not self.is_sender
        if request.is_sender or is_standing_by:
            self._tracker.merge(request.announced)
        return self._state()

    def _state(self) -> SenderState:
        own = self._peers.own()
        return SenderState(
            proof=self._proof(own.node_id) if own else "",
            is_sender=self.is_sender,
            follows_nobody=self._followed is None,
            announced=list(self._tracker.announced.values()),
        )

    def _proof(self, node_id: NodeId) -> str:
        return hmac.new(self._url, bytes(node_id), hashlib.sha256).hexdigest()

    def _is_proof(self, proof: str, node_id: NodeId) -> bool:
        return hmac.compare_digest(proof.encode(), self._proof(node_id).encode())

    async def _follow(self) -> bool:
        """Copy the state of the nearest node below that has the URL, if there is one."""
        if (own := self._peers.own()) is None:
            self._followed = None
            return False
        if self._followed is not None and await self._ask([self._followed]):
            return True
        self._followed = None
        below = [
            peer
            for peer in reversed(self._peers.members())
            if peer.node_id < own.node_id and peer.is_live and not self._lacks_url(peer.node_id)
        ]
        for start in range(0, len(below), CONCURRENT_REQUESTS_MAX):
            if await self._ask(below[start : start + CONCURRENT_REQUESTS_MAX]):
                return True
        return False

    def _lacks_url(self, node_id: NodeId) -> bool:
        return self._without_url.get(node_id, -1) == self._incarnation_of(node_id)

    async def _ask(self, peers: Sequence[PeerNode]) -> bool:
        """Follow the first of these peers that has the URL."""
        replies = await SENDER_STATE.ask_each(self._peers, peers, self._state())
        for peer in peers:
            reply = replies[peer.node_id]
            if isinstance(reply, SenderState) and self._is_proof(reply.proof, peer.node_id):
                self._tracker.follow(reply.announced)
                self._followed = peer
                self._is_next = reply.follows_nobody
                return True
            if not isinstance(reply, PeerRequestFailed) or reply.is_refused:
                self._without_url[peer.node_id] = self._incarnation_of(peer.node_id)
        return False

    async def _send(self) -> None:
        """Deliver the alerts that have changed, and for Alertmanager also the repeats
        that are due.
        """
        if (observation := await self._observe()) is None:
            return
        now = trio.current_time()
        changes = self._tracker.changes(observation, now, unix_seconds())
        batch = [await self._with_jobs(change) for change in changes]
        is_resend_due = self.receiver.is_alertmanager and now >= self._resend_at
        if is_resend_due:  # Alertmanager forgets an alert that is not repeated
            changed = {change.alert.key for change in changes}
            next_steps = {key_of(active): full_advice(active) for active in observation.alerts}
            batch += [
                Change(alert, next_step=next_steps.get(key) or "")
                for key, alert in self._tracker.announced.items()
                if key not in changed
            ]
        if not batch:
            return

        previous_error = self.receiver.error
        accepted, _ = await self.receiver.deliver_some(list(map(self._notification, batch)))
        self._tracker.confirm(changes[:accepted])
        if is_resend_due and accepted == len(batch):
            self._resend_at = now + RESEND_SECONDS
        if self.receiver.error not in ("", previous_error):
            log.warning("cluster_alerts_not_delivered", detail=self.receiver.error)

    async def _with_jobs(self, change: Change) -> Change:
        """Add the jobs with `notify` whose node is down, and so cannot send their notices."""
        if change.is_resolved or not (jobs := await self._jobs_to_notify(change.alert.key)):
            return change
        affected = f"Affected jobs: {shortened_list(jobs, _JOBS_NAMED_MAX)}."
        return change._replace(next_step=f"{affected} {change.next_step}".strip())

    def _notification(self, change: Change) -> Notification:
        """No label names the sender, so that Alertmanager merges the repeats of two senders."""
        alert, key = change.alert, change.alert.key
        labels = {
            "alertname": key.code,
            "severity": alert.severity,
            "cluster": self._cluster_name(),
            "rack": key.rack,
            "node": key.node,
            "subject": key.subject,
        }
        advice = "no longer active" if change.is_resolved else change.next_step
        return Notification(
            labels={name: text for name, text in labels.items() if text},
            summary=alert.summary,
            description=advice or "see `esnode cluster alerts`",
            started_unix_seconds=alert.started_unix_seconds,
            ended_unix_seconds=unix_seconds() if change.is_resolved else None,
        )

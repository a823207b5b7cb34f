"""Connects the senders of all URLs to the agent."""

from collections.abc import Awaitable, Callable, Collection, Sequence

import trio

from cluster.base.ids import NodeId
from cluster.identity.chains import NodeIdentity
from cluster.status.conditions import ConditionDocument
from esnode.agent.alerts.details import ConditionDetails
from esnode.agent.alerts.sender import SENDER_STATE, AlertSender, SenderState
from esnode.agent.alerts.tracker import AlertKey, Observation, observe_cluster, observe_node
from esnode.base.clock import unix_seconds
from esnode.control.alerts.delivery import Receiver
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.service import ClusterService, NotInCluster
from esnode.federation.view import ClusterView
from esnode.jobs.cluster.recovery.recovery import HeldBackup
from esnode.model.codes import WarningCode
from esnode.model.documents.status_rows import AlertReceiverRow
from esnode.sdk.alerts import standalone_alerts

HeldJobs = Callable[[Collection[NodeId]], Awaitable[list[HeldBackup]]]
"""Returns the backups of the jobs on these nodes."""
_OUTAGES = (WarningCode.NODE_FAILED, WarningCode.RACK_DARK)


class ClusterAlerts:
    """The controller that delivers cluster alerts."""

    def __init__(
        self,
        receivers: Sequence[Receiver],
        cluster: ClusterService,
        peers: ClusterPeers,
        conditions: Callable[[], list[ConditionDocument]],
        is_muted: Callable[[], bool],
        held_jobs: HeldJobs | None,
    ) -> None:
        self._held_jobs = held_jobs
        self._is_muted = is_muted
        self._cluster = cluster
        self._peers = peers
        self._conditions = conditions
        self._view = ClusterView(cluster)
        self._details = ConditionDetails(peers)
        self._senders = [
            AlertSender(
                receiver.configured_url,
                receiver,
                peers,
                self._observe,
                self._cluster_name,
                cluster.incarnation_of,
                self._jobs_to_notify,
            )
            for receiver in receivers
        ]
        cluster.serve(SENDER_STATE, self._answer)

    async def run(self) -> None:
        """Deliver until cancelled. A slow receiver delays no other."""
        async with trio.open_nursery() as nursery:
            for sender in self._senders:
                nursery.start_soon(sender.run)

    def is_enabled(self) -> bool:
        """Whether cluster alerts are sent now, and not left to Prometheus."""
        return not self._is_muted()

    def status(self) -> list[AlertReceiverRow]:
        """Describe each URL, without the URL itself."""
        return [
            {
                "kind": "alertmanager" if sender.receiver.is_alertmanager else "webhook",
                "is_sender": sender.is_sender,
                "is_left_to_prometheus": self._is_muted(),
                "error": (sender.receiver.error or None) if sender.is_sender else None,
            }
            for sender in self._senders
        ]

    async def _observe(self) -> Observation | None:
        if self._is_muted():
            return None
        try:
            status = await self._view.document(detailed=())
            return observe_cluster(await self._details.complete(status))
        except NotInCluster as error:
            if error.code == "starting":
                return None
        name = self._peers.own_name()
        return observe_node(name, standalone_alerts(name, self._conditions(), unix_seconds()))

    async def _jobs_to_notify(self, key: AlertKey) -> list[str]:
        """Name the jobs with `notify` that are on the dead node or dark rack of an alert."""
        if self._held_jobs is None or key.code not in _OUTAGES:
            return []
        down = [
            peer.node_id
            for peer in self._peers.members()
            if (peer.name == key.node if key.node else peer.rack == key.rack)
        ]
        node_ids = {node_id.hex() for node_id in down}
        return [
            f"{backup.name} of {backup.user or backup.uid}"
            for backup in (held.backup for held in await self._held_jobs(down))
            if backup.notifies is True and backup.node in node_ids and not backup.stopped_state
        ]

    def _cluster_name(self) -> str:
        return self._cluster.host.keys.authority.name if self._cluster.host else ""

    def _answer(self, peer: NodeIdentity, request: SenderState) -> SenderState:
        replies = (sender.answer(peer.node_id, request) for sender in self._senders)
        return next(filter(None, replies), SenderState())

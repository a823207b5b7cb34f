"""The public route for incidents and failure risk, and the peer RPC behind it."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

import trio

from cluster.identity.chains import NodeIdentity
from esnode.agent.api.web import Request, Response, error_response
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.fanout import ask_all, json_parts
from esnode.model.documents.aiops import AiopsResults

if TYPE_CHECKING:
    from esnode.insights.aiops.service import AiopsService

RPC = "aiops"
_OFF = "AIOps is off. Set enable_aiops = true and restart the agent."


class AiopsApi:
    """Serves the results of `service`, which is None while AIOps is off."""

    def __init__(self, service: "AiopsService | None", peers: ClusterPeers) -> None:
        self._service = service
        self._peers = peers
        self._querying = trio.Lock()

    async def get(self, request: Request) -> AiopsResults | Response:
        """Serve this node's results, or every node's with `?scope=cluster`."""
        is_cluster = request.query_params.get("scope") == "cluster"
        if self._service is None and not is_cluster:
            return error_response(_OFF, 404, "aiops-off")
        from esnode.insights.aiops.reports import Report, describe_reports

        own = self._service.report() if self._service else Report(warnings=[_OFF])
        reports = {self._peers.own_name(): own}
        unreachable: dict[str, str] = {}
        if is_cluster:
            async with self._querying:
                replies, unreachable = await ask_all(
                    self._peers, self._peers.members(), RPC, b"", Report
                )
            reports |= {peer.name: report for peer, report in replies}
        return describe_reports(reports, unreachable)

    async def answer(self, peer: NodeIdentity, request: bytes) -> Iterable[bytes]:
        """Serve a peer's query."""
        service = self._service
        return json_parts(service.report(is_summary=True) if service else {"warnings": [_OFF]})

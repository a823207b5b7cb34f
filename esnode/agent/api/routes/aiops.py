"""The public route for incidents and failure risk, and the peer RPC behind it."""

from typing import TYPE_CHECKING, cast

import msgspec
import trio

from cluster.identity.chains import NodeIdentity
from esnode.agent.api.web import Request, Response, error_response
from esnode.federation.calls import Call
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.codecs import NOTHING, Codec
from esnode.model.documents.aiops import AiopsResults

if TYPE_CHECKING:
    from esnode.insights.aiops.reports import Report
    from esnode.insights.aiops.service import AiopsService

_OFF = "AIOps is off. Set enable_aiops = true and restart the agent."


def _decode_report(data: bytes) -> Report:
    from esnode.insights.aiops.reports import Report  # a node without AIOps does not load it

    return msgspec.json.decode(data, type=Report)


AIOPS: Call[None, Report] = Call("aiops", NOTHING, Codec(msgspec.json.encode, _decode_report))


class AiopsApi:
    """Serves the results of `service`, which is None while AIOps is off."""

    def __init__(self, service: AiopsService | None, peers: ClusterPeers) -> None:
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
                replies, unreachable = await AIOPS.ask_all(self._peers, self._peers.members(), None)
            reports |= {peer.name: report for peer, report in replies}
        return describe_reports(reports, unreachable)

    def answer(self, peer: NodeIdentity, request: None) -> Report:
        """Serve a peer's query."""
        if self._service is None:  # the reader gives the report's other keys their defaults
            return cast("Report", {"warnings": [_OFF]})
        return self._service.report(is_summary=True)

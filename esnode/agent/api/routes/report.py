"""The public route for the usage report, and the peer RPC behind it."""

from typing import TYPE_CHECKING

import msgspec
import trio

from cluster.identity.chains import NodeIdentity
from esnode.agent.api.query_string import BadQuery, parse_query
from esnode.agent.api.web import Request, Response
from esnode.base.thread_pools import thread_pool
from esnode.federation.cluster_peers import ClusterPeers
from esnode.insights.accounting.collector import ReportTooLarge, collect_report
from esnode.insights.accounting.usage import UsagePage, UsageQuery

if TYPE_CHECKING:
    from esnode.insights.accounting.recorder import UsageRecorder
    from esnode.insights.accounting.report import Report

_OFF = "accounting is off; set enable_accounting = true and restart the agent"


class ReportApi:
    """Serves the usage of `recorder`, which is None while accounting is off."""

    def __init__(self, recorder: UsageRecorder | None, peers: ClusterPeers) -> None:
        self._recorder = recorder
        self._peers = peers
        self._querying = trio.Lock()

    async def get(self, request: Request) -> Response:
        """Serve the report of all nodes."""
        query = parse_query(request, UsageQuery)
        if query.since >= query.until:
            raise BadQuery("The start of the period is not before its end.")
        async with self._querying:
            cut_off = self._peers.why_cut_off()
            try:
                report = await collect_report(
                    self._peers,
                    self._page,
                    query,
                    removed=self._peers.removed(),
                    roster=self._peers.roster(),
                )
            except ReportTooLarge as error:
                raise BadQuery(str(error)) from None
            if cut_off:
                report["unreachable"]["the other nodes"] = cut_off
            body = await trio.to_thread.run_sync(
                encode, report, abandon_on_cancel=True, limiter=thread_pool(__name__)
            )
        return Response(body, media_type="application/json")

    async def answer(self, peer: NodeIdentity, query: UsageQuery) -> UsagePage:
        """Serve one page to a peer."""
        return await self._page(query)

    async def _page(self, query: UsageQuery) -> UsagePage:
        return await self._recorder.page(query) if self._recorder else UsagePage(error=_OFF)


def encode(report: Report) -> bytes:
    """Encode row by row: one long call would hold the interpreter lock, and delay power control."""
    rows = [msgspec.Raw(msgspec.json.encode(row)) for row in report["rows"]]
    return msgspec.json.encode({**report, "rows": rows})

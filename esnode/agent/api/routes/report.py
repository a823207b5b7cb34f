"""The public routes of the usage report, and the peer RPC behind them."""

from typing import TYPE_CHECKING

import msgspec
import trio

from cluster.base.errors import PeerFault
from cluster.identity.chains import NodeIdentity
from esnode.agent.api.query_string import BadQuery, parse_query
from esnode.agent.api.web import Request, Response
from esnode.base.clock import unix_seconds
from esnode.base.thread_pools import thread_pool
from esnode.federation.cluster_peers import ClusterPeers
from esnode.insights.accounting.collector import ReportTooLarge, collect_report, locate_usage
from esnode.insights.accounting.usage import EmptyPeriod, UsageFile, UsagePage, UsageQuery
from esnode.model.documents.report import UsageCopies

if TYPE_CHECKING:
    from esnode.insights.accounting.copies.holder import CopyHolder
    from esnode.insights.accounting.recorder import UsageRecorder
    from esnode.insights.accounting.report import Report

_OFF = "accounting is off; set enable_accounting = true and restart the agent"


class ReportApi:
    """Serves the usage of `recorder` and the copies of `holder`; None while accounting is off."""

    def __init__(
        self, recorder: UsageRecorder | None, peers: ClusterPeers, holder: CopyHolder | None = None
    ) -> None:
        self._recorder = recorder
        self._holder = holder
        self._peers = peers
        self._querying = trio.Lock()
        self._locating = trio.Lock()
        """A lock of its own, so that a recovery does not wait for a long report."""

    async def get(self, request: Request) -> Response:
        """Serve the report of all nodes."""
        try:
            query = parse_query(request, UsageQuery).rounded(unix_seconds())
        except EmptyPeriod as error:
            raise BadQuery(str(error)) from None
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

    async def get_copies(self, request: Request) -> UsageCopies:
        """Say where the usage of each node can be read."""
        async with self._locating:
            return await locate_usage(self._peers, self._page)

    async def answer(self, peer: NodeIdentity, query: UsageQuery) -> UsagePage:
        """Serve one page to a peer."""
        return await self._page(query)

    async def _page(self, query: UsageQuery) -> UsagePage:
        if query.copy:
            if self._holder is None:
                raise PeerFault(_OFF)
            return await self._holder.page(query, *query.copy)
        if self._recorder is None:
            return UsagePage(error=_OFF, file=UsageFile(error=_OFF))
        page = await self._recorder.page(query)
        if self._holder is not None and page.last is None:
            page.copies = await self._holder.summaries()
        return page


def encode(report: Report) -> bytes:
    """Encode row by row: one long call would hold the interpreter lock, and delay power control."""
    rows = [msgspec.Raw(msgspec.json.encode(row)) for row in report["rows"]]
    return msgspec.json.encode({**report, "rows": rows})

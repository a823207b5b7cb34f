"""Serves the minute history of any node, and the highest draws of any rack."""

import math
from collections.abc import Callable, Iterable
from typing import Annotated

import msgspec
import trio

from cluster.identity.chains import NodeIdentity
from esnode.agent.api.query_string import BadQuery, parse_query
from esnode.agent.api.web import App, Request, Response, error_response
from esnode.base.clock import unix_seconds
from esnode.base.inputs.errors import BadValue, shortened
from esnode.base.inputs.names import fold_name
from esnode.federation.calls import Call
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.codecs import as_json, as_text
from esnode.insights.history import formats
from esnode.insights.history.database import FILE_NAME, STORAGE_ERRORS
from esnode.insights.history.minutes import highest
from esnode.insights.history.minutes.recorder import RETENTION_DAYS
from esnode.insights.history.query import Query
from esnode.insights.history.recorder import Recorder
from esnode.insights.history.series import parse_selectors
from esnode.model.documents.history import (
    NO_BUDGET,
    HighestDraw,
    HistoryDocument,
    HistorySeries,
    RackHistory,
)
from esnode.model.routes.node import MINUTE_HISTORY
from esnode.model.routes.power import RACK_HISTORY

_WITH_NO_BUDGET = "all"
"""The request of an agent that knows the bound `NO_BUDGET`. Older ones would show it as 0 W."""
_MINUTE_MS = 60_000
_WEEK_SECONDS = RETENTION_DAYS * 86_400
_RACK_NODES_MAX = 16
"""Every node records its whole rack, so a few cover each other's outages."""
_HIGHEST_SECONDS = 30.0
"""How long the highest draws are reused. Finding them reads the whole week."""


class Options(msgspec.Struct):
    """The query parameters of the minute history's route."""

    metric: Annotated[str, msgspec.Meta(max_length=1000)] = "*"
    node: Annotated[str, msgspec.Meta(max_length=256)] = ""
    seconds: Annotated[int, msgspec.Meta(ge=1, le=_WEEK_SECONDS)] = 3600
    points: Annotated[int, msgspec.Meta(ge=1, le=500)] = 150


SERIES = Call("minute-history/1", as_json(Options), as_json(HistoryDocument))
HIGHEST_DRAWS = Call("highest-draws/1", as_text(), as_json(list[HighestDraw]))


class MinuteHistoryApi:
    """Reads this node's record in one thread, and asks peers for theirs."""

    def __init__(
        self,
        recorder: Recorder | None,
        peers: ClusterPeers,
        unix_clock: Callable[[], float] = unix_seconds,
    ) -> None:
        """`recorder` is None if this node records nothing. It still serves its peers' records."""
        self._recorder = recorder
        self._peers = peers
        self._unix_clock = unix_clock
        self._thread = trio.CapacityLimiter(1)
        self._finding_highest = trio.Lock()
        self._highest: tuple[float, list[HighestDraw]] = (-math.inf, [])
        """The expiry time, and the result."""

    def add_routes(self, app: App) -> None:
        """Add both routes."""
        app.serve(MINUTE_HISTORY)(self._get_series)
        app.serve(RACK_HISTORY)(self._get_rack)

    async def answer_series(self, peer: NodeIdentity, options: Options) -> HistoryDocument:
        """Serve a peer's query."""
        return await self._series(options)

    async def answer_highest(self, peer: NodeIdentity, request: str) -> list[HighestDraw]:
        """Serve the highest draws that this node has recorded."""
        records = await self._highest_draws()
        if request != _WITH_NO_BUDGET:
            records = [record for record in records if record["bound"] != NO_BUDGET]
        return records

    async def _get_series(self, request: Request) -> HistoryDocument | Response:
        options = parse_query(request, Options)
        try:
            parse_selectors(options.metric)
        except BadValue as error:
            raise BadQuery(f"{shortened(options.metric)!r} {error}") from None
        name = fold_name(options.node)
        if name in ("", self._peers.own_name()):
            return await self._series(options)
        named = [peer for peer in self._peers.members() if peer.name == name]
        if not named:
            return error_response(f"There is no node named {shortened(name)!r}.", 404, "no-node")
        replies, errors = await SERIES.ask_all(self._peers, named, options)
        if not replies:
            reason = next(iter(errors.values()), "it was replaced")
            message = f"The history of {name} is unavailable: {reason}"
            return error_response(message, 502, "node-unreachable")
        _, document = replies[0]
        return document

    async def _get_rack(self, request: Request) -> RackHistory | Response:
        rack = fold_name(request.path_params["rack"])
        own = self._peers.own()
        is_own = own is not None and own.rack == rack
        members = [peer for peer in self._peers.members() if peer.rack == rack]
        if not (members or is_own):
            return error_response(f"There is no rack named {shortened(rack)!r}.", 404, "no-rack")
        live = [peer for peer in members if peer.is_live][:_RACK_NODES_MAX]
        # A node that is down is not asked, but is named as unreachable.
        down = [peer for peer in members if not (peer.is_live or peer.has_left)]
        replies, errors = await HIGHEST_DRAWS.ask_all(self._peers, [*live, *down], _WITH_NO_BUDGET)
        records = {peer.name: reply for peer, reply in replies}
        if is_own:
            records[self._peers.own_name()] = await self._highest_draws()

        def by_length(name: str) -> tuple[int, str]:
            of_rack = (record for record in records[name] if record["domain"] == f"rack:{rack}")
            return -sum(record["recorded_minutes"] for record in of_rack), name

        document: RackHistory = {
            "schema": RACK_HISTORY.schema,
            "seconds": _WEEK_SECONDS,
            "highest": highest.merge(record for reply in records.values() for record in reply),
            "nodes": sorted(filter(records.get, records), key=by_length),
            "unreachable": errors,
        }
        return document

    async def _series(self, options: Options) -> HistoryDocument:
        to_ms = round(1000 * self._unix_clock())
        from_ms = to_ms - 1000 * options.seconds
        step_ms = _step_ms(to_ms - from_ms, options.points)

        def summarize(query: Query) -> Iterable[HistorySeries]:
            # The steps divide the recorded time, or a short record would be drawn too early.
            nonlocal step_ms
            query.skip_empty_start()
            step_ms = _step_ms(to_ms - query.from_ms, options.points)
            return formats.summarize(query, step_ms=step_ms, is_rate=False, reduce=_reducer)

        series, error = await self._read(options.metric, from_ms, to_ms, summarize)
        return {
            "schema": MINUTE_HISTORY.schema,
            "from_ms": from_ms,
            "to_ms": to_ms,
            "step_ms": step_ms,
            "series": series,
            "similar": [],
            "recording_error": error,
        }

    async def _highest_draws(self) -> list[HighestDraw]:
        async with self._finding_highest:
            expires_at, found = self._highest
            if trio.current_time() >= expires_at or not found:
                to_ms = round(1000 * self._unix_clock())
                found, _ = await self._read(
                    ",".join(highest.METRICS),
                    to_ms - 1000 * _WEEK_SECONDS,
                    to_ms,
                    lambda query: highest.highest_draws(query.series()),
                )
                self._highest = trio.current_time() + _HIGHEST_SECONDS, found
            return found

    async def _read[T](
        self, metrics: str, from_ms: int, to_ms: int, digest: Callable[[Query], Iterable[T]]
    ) -> tuple[list[T], str | None]:
        """Return the result of a query, and why the record is incomplete if it is."""
        if (recorder := self._recorder) is None:
            return [], "nothing is recorded, because power_demand_retention_days is 0"

        def read() -> list[T]:
            if not (recorder.folder / FILE_NAME).exists():  # the first minute has not ended
                return []
            return list(digest(Query(recorder.folder, parse_selectors(metrics), from_ms, to_ms)))

        try:
            found = await trio.to_thread.run_sync(
                read, abandon_on_cancel=True, limiter=self._thread
            )
        except (*STORAGE_ERRORS, BadValue, formats.TooManyPoints) as error:
            return [], f"cannot read the history: {error}"
        return found, recorder.stats().error or None


def _step_ms(period_ms: int, point_count: int) -> int:
    """A step close to the sample interval would show jitter as gaps."""
    return math.ceil(max(period_ms / point_count, 1.25 * _MINUTE_MS))


def _reducer(name: str) -> formats.Reduce:
    """A mean of several minutes would hide an overload, and show a budget that was never set."""
    return max if name in highest.METRICS else formats.mean_of

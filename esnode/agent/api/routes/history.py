"""Public routes that read the metrics history.

Queries share one thread and advance in small steps, so a huge one cannot starve the agent.
"""

import difflib
import math
from collections.abc import AsyncGenerator, Callable, Iterator
from functools import partial
from typing import Annotated, Literal

import msgspec
import trio

from esnode.agent.api.query_string import BadQuery, parse_query
from esnode.agent.api.web import App, Request, Response, error_response
from esnode.base.clock import unix_seconds
from esnode.base.inputs.errors import BadValue, shortened
from esnode.insights.history import formats
from esnode.insights.history.database import STORAGE_ERRORS, HistoryError, connect
from esnode.insights.history.query import Query
from esnode.insights.history.recorder import Recorder
from esnode.insights.history.series import parse_selectors
from esnode.model.documents.history import HistoryPeriod
from esnode.model.routes.node import DEMAND, HISTORY, HISTORY_EXPORT
from esnode.telemetry.metrics import OPENMETRICS

QUERIES_MAX = 4
"""Of each route; further requests wait."""
STALL_SECONDS = 15.0
"""An export that is not read for this long loses its slot to a waiting one."""
_MS_MAX = 2**63 - 1
_Milliseconds = Annotated[int, msgspec.Meta(ge=0, le=_MS_MAX)]


class _ExportOptions(msgspec.Struct):
    metrics: str = ""
    from_ms: _Milliseconds = msgspec.field(name="from", default=0)
    to_ms: _Milliseconds = msgspec.field(name="to", default=_MS_MAX)
    format: Literal["text", "openmetrics"] = "text"


class _SeriesOptions(msgspec.Struct):
    metric: str
    from_ms: _Milliseconds | None = msgspec.field(name="from", default=None)
    to_ms: _Milliseconds | None = msgspec.field(name="to", default=None)
    step: _Milliseconds = 0
    points: Annotated[int, msgspec.Meta(ge=0, le=formats.POINTS_MAX)] = 0
    rate: bool = False


class _EncodedHistory(HistoryPeriod):
    """A `HistoryDocument` whose series are encoded one by one, which takes less memory."""

    series: list[msgspec.Raw]


class _Export:
    """An export in progress."""

    pieces: Iterator[bytes] = iter(())
    stalled_at_seconds = math.inf


class HistoryApi:
    """Serves a recorder's history, as JSON series and as a text export.

    Storage is read in one worker thread, one series or one piece of text at a time. Each route
    admits `QUERIES_MAX` requests at once. An export holds its slot while the client reads it, so a
    stalled export can lose the slot to a waiting request.
    """

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._thread = trio.CapacityLimiter(1)
        self._exports: set[_Export] = set()
        self._export_queue = trio.Lock()
        self._queries = trio.Semaphore(QUERIES_MAX)

    def add_routes(self, app: App) -> None:
        """Add the routes and their error responses."""
        app.serve(HISTORY_EXPORT)(self._export)
        app.serve(HISTORY)(self._series)
        app.explain(HistoryError, _explain)

    def add_demand_route(self, app: App) -> None:
        """Serve the recorder as the demand record instead."""
        app.serve(DEMAND)(self._series)
        app.explain(HistoryError, _explain)

    async def _export(self, request: Request) -> Response:
        options = parse_query(request, _ExportOptions)
        open_query = self._plan(options.metrics, options.from_ms, options.to_ms)
        # Report an unusable store while the status can still change.
        await self._run(lambda: connect(self._recorder.folder).close())
        is_openmetrics = options.format == "openmetrics"

        async def stream() -> AsyncGenerator[bytes]:
            export = await self._admit_export()
            try:
                export.pieces = formats.export(
                    await self._run(open_query), is_openmetrics=is_openmetrics
                )
                while piece := await self._run(lambda: next(export.pieces, b"")):
                    export.stalled_at_seconds = trio.current_time() + STALL_SECONDS
                    yield piece
                    export.stalled_at_seconds = math.inf
                    if export not in self._exports:  # a partial export must not look complete
                        raise HistoryError("The client stopped reading the export.")
            finally:
                self._exports.discard(export)

        content_type = OPENMETRICS if is_openmetrics else "text/plain; charset=utf-8"
        return Response(stream(), headers={"Content-Type": content_type})

    async def _admit_export(self) -> _Export:
        """Wait for a free slot, or take that of a stalled export."""
        async with self._export_queue:
            while len(self._exports) >= QUERIES_MAX:
                slowest = min(self._exports, key=lambda export: export.stalled_at_seconds)
                if slowest.stalled_at_seconds < trio.current_time():
                    slowest.pieces = iter(())  # frees its query
                    self._exports.remove(slowest)
                else:
                    await trio.sleep(0.2)
            admitted = _Export()
            self._exports.add(admitted)
            return admitted

    async def _series(self, request: Request) -> Response:
        options = parse_query(request, _SeriesOptions)
        to_ms = int(unix_seconds() * 1000) if options.to_ms is None else options.to_ms
        from_ms = to_ms - 3_600_000 if options.from_ms is None else options.from_ms
        step_ms = options.step
        if options.points:  # a step close to the sample interval would show jitter as gaps
            shortest_ms = max(step_ms, 1250 * self._recorder.interval_seconds)
            step_ms = math.ceil(max((to_ms - from_ms + 1) / options.points, shortest_ms))
        series = []
        async with self._queries:
            query = await self._run(self._plan(options.metric, from_ms, to_ms))
            summaries = formats.summarize(query, step_ms=step_ms, is_rate=options.rate)
            while summary := await self._run(lambda: next(summaries, None)):
                series.append(msgspec.Raw(msgspec.json.encode(summary)))
        document: _EncodedHistory = {
            "schema": HISTORY.schema,
            "from_ms": from_ms,
            "to_ms": to_ms,
            "step_ms": step_ms or None,
            "series": series,
            "similar": [] if series else await self._run(partial(_similar, options.metric, query)),
            "recording_error": self._recorder.stats().error or None,
        }
        return Response(msgspec.json.encode(document), media_type="application/json")

    def _plan(self, metrics: str, from_ms: int, to_ms: int) -> Callable[[], Query]:
        if from_ms > to_ms:
            raise BadQuery("The start of the period is after its end.")
        if self._recorder.is_foreign:
            raise HistoryError(self._recorder.stats().error)
        try:
            return partial(Query, self._recorder.folder, parse_selectors(metrics), from_ms, to_ms)
        except BadValue as error:
            raise BadQuery(f"{shortened(metrics)!r} {error}") from None

    async def _run[T](self, work: Callable[[], T]) -> T:
        try:
            return await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=self._thread)
        except STORAGE_ERRORS as error:
            reason = self._recorder.stats().error or f"{self._recorder.folder}: {error}"
            raise HistoryError(f"Cannot read the history: {reason}") from None
        except formats.TooManyPoints:
            raise BadQuery(
                f"The result exceeds {formats.POINTS_MAX:,} points. Select fewer series, a shorter "
                "period or a longer step, or use /tsdb/export."
            ) from None


def _explain(error: HistoryError) -> Response:
    return error_response(str(error), 503, "history-failed")


def _similar(selector: str, query: Query) -> list[str]:
    """Suggest recorded metrics for a name that is not recorded."""
    name = selector.partition("{")[0].removeprefix("esnode_")[:100]
    known = sorted(metric.removeprefix("esnode_") for metric in query.known_names)
    if name in known:
        return []
    containing = [other for other in known if name in other]
    return containing[:5] or difflib.get_close_matches(name, known)

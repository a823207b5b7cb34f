"""Builds snapshot caches, and calls the ASGI application without a server."""

from dataclasses import dataclass, replace
from pathlib import Path

from esnode.agent.api.metrics import answer_metrics
from esnode.agent.api.snapshot_cache import CachedSnapshot, SnapshotCache
from esnode.agent.api.status import describe
from esnode.agent.api.web import ASGIApp
from esnode.config import Config
from esnode.federation.service import ClusterService
from esnode.federation.view import ClusterView
from esnode.model.readings.sample import SourceStatus
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.metrics import METRICS, Renderer
from tests.support.builders.snapshots import rich_snapshot, rich_view


def post(
    board: SnapshotCache, number: int, snapshot: Snapshot | None = None, *, at: float | None = None
) -> CachedSnapshot:
    shown = snapshot or rich_snapshot()
    if at is not None:
        shown = replace(shown, taken_at_seconds=at)
    posted = CachedSnapshot(
        number=number,
        snapshot=shown,
        unix_seconds=1_800_000_000.0 + number,
        expose=lambda: Renderer(METRICS).render(rich_view(shown)),
        describe=lambda: describe(
            shown, hostname="node-07", unix_seconds=1_800_000_000.0 + number, uptime_seconds=60.0
        ),
    )
    board.post(posted)
    return posted


def board_with(*numbers: int) -> SnapshotCache:
    """Return a cache that holds one telemetry snapshot for each of these sequence numbers.

    The cache acts as if a client of `/events` had been connected when they arrived.
    """
    board = SnapshotCache(run_id="run1")
    board.event_clients = 1
    for number in numbers:
        post(board, number)
    board.event_clients = 0
    return board


def standalone_cluster_parts(folder: Path) -> tuple[ClusterService, ClusterView]:
    """Return the components that serve the cluster status, for an agent that has
    joined no cluster.
    """
    cluster_service = ClusterService(state_folder=folder, config=Config(), agent_version="0.0.0")
    return cluster_service, ClusterView(cluster_service)


def snapshot_of(*sources: SourceStatus, at: float = 100.0) -> Snapshot:
    return Snapshot(taken_at_seconds=at, sequence=1, sources=sources)


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """An HTTP response from the ASGI application."""

    status: int
    headers: dict[str, str]
    body: bytes


async def scrape(
    board: SnapshotCache,
    query: str = "",
    *,
    method: str = "GET",
    headers: tuple[tuple[str, str], ...] = (),
    application: ASGIApp | None = None,
    path: str = "/metrics",
) -> Answer:
    """Send one request to the ASGI application, and return its response."""
    sent: list[dict[str, object]] = []
    scope = {
        "type": "http",
        "path": path,
        "method": method,
        "query_string": query.encode(),
        "headers": [(name.encode(), value.encode()) for name, value in headers],
    }

    async def send(message: dict[str, object]) -> None:
        sent.append(message)

    async def receive() -> dict[str, object]:
        return {"type": "http.request"}

    if application is None:
        await answer_metrics(board, scope, send)
    else:
        await application(scope, receive, send)
    start, *bodies = sent
    assert isinstance(start["status"], int)
    assert isinstance(start["headers"], list)
    return Answer(
        status=start["status"],
        headers={name.decode(): value.decode() for name, value in start["headers"]},
        body=b"".join(body["body"] for body in bodies if isinstance(body["body"], bytes)),
    )

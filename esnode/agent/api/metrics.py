"""Serves `/metrics` ahead of the router. A scrape reads the latest snapshot and never collects."""

from esnode.agent.api.negotiate import BadQuery, parse_selection, wants_gzip, wants_openmetrics
from esnode.agent.api.snapshot_cache import SnapshotCache
from esnode.agent.api.web import ASGIApp, Receive, Scope, Send
from esnode.telemetry.metrics import OPENMETRICS, TEXT


def with_metrics(snapshots: SnapshotCache, rest: ASGIApp) -> ASGIApp:
    """Return an application that serves `/metrics` and passes other requests to `rest`."""

    async def application(scope: Scope, receive: Receive, send: Send) -> None:
        if "path" in scope:
            scope = {**scope, "path": request_path(scope["path"])}
        if scope["type"] == "http" and scope["path"] == "/metrics":
            await answer_metrics(snapshots, scope, send)
        else:
            await rest(scope, receive, send)

    return application


async def answer_metrics(snapshots: SnapshotCache, scope: Scope, send: Send) -> None:
    """Serve one scrape."""
    if scope["method"] not in ("GET", "HEAD"):
        await _send_text(send, 405, b"only GET and HEAD\n", [(b"allow", b"GET, HEAD")])
        return
    try:
        selection = parse_selection(scope["query_string"])
    except BadQuery as error:
        await _send_text(send, 400, f"{error}\n".encode())
        return
    cached = await snapshots.first()
    if cached is None:
        await _send_text(send, 503, b"the agent is stopping\n")
        return
    if _header(scope, b"x-prometheus-scrape-timeout-seconds"):  # not sent by curl or the console
        snapshots.record_scrape()
    is_openmetrics = wants_openmetrics(_header(scope, b"accept"))
    is_gzip = wants_gzip(_header(scope, b"accept-encoding"))
    body = cached.exposition.body(
        is_openmetrics=is_openmetrics, is_gzip=is_gzip, selection=selection
    )
    headers = [
        (b"content-type", (OPENMETRICS if is_openmetrics else TEXT).encode()),
        (b"content-length", str(len(body)).encode()),
        (b"vary", b"accept, accept-encoding"),
    ]
    if is_gzip:
        headers.append((b"content-encoding", b"gzip"))
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    sent = b"" if scope["method"] == "HEAD" else body
    await send({"type": "http.response.body", "body": sent})


def request_path(target: str) -> str:
    """Return the path of a request target, which may be an absolute URL (RFC 9112, 3.2.2)."""
    if target.startswith("/"):
        return target
    _, scheme_end, rest = target.partition("://")
    return "/" + rest.partition("/")[2] if scheme_end else f"/{target}"


def _header(scope: Scope, header_name: bytes) -> str:
    """Return a header, with repeated fields joined (RFC 9110, 5.3)."""
    return ",".join(
        value.decode("latin-1") for name, value in scope["headers"] if name == header_name
    )


async def _send_text(
    send: Send, status: int, body: bytes, extra: list[tuple[bytes, bytes]] | None = None
) -> None:
    headers = [
        (b"content-type", b"text/plain; charset=utf-8"),
        (b"content-length", str(len(body)).encode()),
        *(extra or ()),
    ]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body})

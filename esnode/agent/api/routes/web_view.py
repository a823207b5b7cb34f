"""Answers a browser's requests for `/`."""

from collections.abc import Awaitable, Callable
from functools import partial
from importlib import resources
from typing import Any, NamedTuple

import trio

from esnode.agent.api.web import ASGIApp, Request, Response, error_response
from esnode.views.web.address import Address
from esnode.views.web.cache import ExpiringCache
from esnode.views.web.documents import PublicDocuments
from esnode.views.web.frame import describe_frame
from esnode.views.web.local_time import zone_of_cookies
from esnode.views.web.pages import cluster, events, gpus, job, jobs, node, rack, usage
from esnode.views.web.rendering import make_environment
from esnode.views.web.scene import NotFound, Scene
from esnode.views.web.trends import Trends

_PAGES_MAX = 32
_REFRESH_SECONDS_MIN = 3.0
_REFRESH_SECONDS_MAX = 20.0
_REFRESH_SECONDS_PER_NODE = 0.25
_LIFETIME_RATIO = 0.9
"""Of the refresh interval, so that a single browser gets a new page every time."""
_ASSET_TYPES = {
    "style.css": "text/css; charset=utf-8",
    "refresh.js": "text/javascript; charset=utf-8",
    "icon.svg": "image/svg+xml",
}
_HEADERS = {
    "Content-Security-Policy": "default-src 'none'; style-src 'self'; script-src 'self'; "
    "img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'self'; "
    "frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
}


class _Page(NamedTuple):
    read: Callable[[Scene], Awaitable[None]]
    describe: Callable[[Scene, Trends], dict[str, Any]]


_PAGES = {
    "cluster": _Page(cluster.read, cluster.describe),
    "rack": _Page(rack.read, rack.describe),
    "node": _Page(node.read, node.describe),
    "gpus": _Page(gpus.read, gpus.describe),
    "events": _Page(events.read, events.describe),
    "jobs": _Page(jobs.read, jobs.describe),
    "job": _Page(job.read, job.describe),
    "usage": _Page(usage.read, usage.describe),
}


class _Rendered(NamedTuple):
    status: int
    body: bytes


class WebView:
    """Renders pages from the public documents of `app`.

    A request's address selects a page. The page reads its documents into a `Scene`, and describes
    them as the values of its template. Browsers share a rendered page until the next refresh, whose
    interval grows with the cluster. Creating a view reads files.
    """

    def __init__(self, app: ASGIApp) -> None:
        folder = resources.files("esnode.views.web") / "assets"
        self._assets = {name: (folder / name).read_bytes() for name in _ASSET_TYPES}
        self._templates = make_environment(self._assets)
        self._documents = PublicDocuments(app)
        self._pages = ExpiringCache[_Rendered](_PAGES_MAX)
        self._trends = Trends()
        self._refresh_seconds = _REFRESH_SECONDS_MIN
        # One thread renders, so that pages never hold up the loop that lowers caps.
        self._thread = trio.CapacityLimiter(1)

    async def respond(self, request: Request) -> Response:
        """Serve a page or an asset."""
        if (asset := request.query_params.get("asset")) is not None:
            return self._asset(asset)
        address = Address.parse(request.query_params)
        lifetime_seconds = _LIFETIME_RATIO * self._refresh_seconds
        zone = zone_of_cookies(request.headers.get("cookie", ""))
        build = partial(self._build, address, zone, lifetime_seconds)
        page = await self._pages.get((address, zone), build, lifetime_seconds)
        headers = {
            **_HEADERS,
            "Content-Type": "text/html; charset=utf-8",
            "Cache-Control": "no-store",
            "Vary": "Accept, Cookie",
        }
        return Response(page.body, page.status, headers)

    def _asset(self, name: str) -> Response:
        if name not in self._assets:
            return error_response("no such asset", 404)
        # Pages link to an asset with its checksum, so an upgrade changes the address.
        headers = {**_HEADERS, "Content-Type": _ASSET_TYPES[name], "Cache-Control": "max-age=86400"}
        return Response(self._assets[name], headers=headers)

    async def _build(self, address: Address, zone: str, lifetime_seconds: float) -> _Rendered:
        scene = Scene(address, self._documents, lifetime_seconds, zone=zone)
        await _PAGES[address.page].read(scene)
        seconds = _REFRESH_SECONDS_PER_NODE * scene.node_count
        self._refresh_seconds = min(_REFRESH_SECONDS_MAX, max(_REFRESH_SECONDS_MIN, seconds))
        return await trio.to_thread.run_sync(self._render, scene, limiter=self._thread)

    def _render(self, scene: Scene) -> _Rendered:
        status = 200
        template = scene.address.page
        try:
            content = _PAGES[template].describe(scene, self._trends)
        except NotFound as missing:
            status = 404
            template = "missing"
            content = {"title": "Not found", "message": str(missing)}
        frame = describe_frame(scene, self._refresh_seconds)
        text = self._templates.get_template(f"{template}.html").render(frame | content)
        return _Rendered(status, text.encode(errors="replace"))

"""Loads the web view when a browser first asks for it. Until then it costs nothing."""

from typing import TYPE_CHECKING

import trio

from esnode.agent.api.names.audience import Restriction
from esnode.agent.api.names.middleware import hiding_names
from esnode.agent.api.web import HIDES_NAMES, App, Request, Response
from esnode.base.thread_pools import thread_pool

if TYPE_CHECKING:
    from esnode.agent.api.routes.web_view import WebView


class LazyWebView:
    """The browser route of an application."""

    def __init__(self, app: App) -> None:
        self._app = app
        self._views: dict[bool, WebView] = {}
        """By whether names are hidden, because a view caches its documents and pages."""
        self._loading = trio.Lock()

    async def __call__(self, request: Request) -> Response:
        """Serve a page or an asset."""
        hides_names = HIDES_NAMES in request.scope
        async with self._loading:
            if hides_names not in self._views:
                # Importing takes a while and reads the disk, and the loop must stay free.
                self._views[hides_names] = await trio.to_thread.run_sync(
                    self._load, hides_names, abandon_on_cancel=True, limiter=thread_pool(__name__)
                )
        return await self._views[hides_names].respond(request)

    def _load(self, hides_names: bool) -> WebView:
        from esnode.agent.api.routes.web_view import WebView

        return WebView(hiding_names(self._app, Restriction()) if hides_names else self._app)

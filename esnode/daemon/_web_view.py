"""Loads the web view when a browser first asks for it. Until then it costs nothing."""

from typing import TYPE_CHECKING

import trio

from esnode.api.web import App, Request, Response
from esnode.runtime._thread_pools import thread_pool

if TYPE_CHECKING:
    from esnode._web.view import WebView


class LazyWebView:
    """The browser route of an application."""

    def __init__(self, app: App) -> None:
        self._app = app
        self._view: WebView | None = None
        self._loading = trio.Lock()

    async def __call__(self, request: Request) -> Response:
        """Serve a page or an asset."""
        async with self._loading:
            if self._view is None:
                # Importing takes a while and reads the disk, and the loop must stay free.
                self._view = await trio.to_thread.run_sync(
                    self._load, abandon_on_cancel=True, limiter=thread_pool(__name__)
                )
        return await self._view.respond(request)

    def _load(self) -> "WebView":
        from esnode._web.view import WebView

        return WebView(self._app)

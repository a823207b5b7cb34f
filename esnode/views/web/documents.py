"""Reads the agent's public JSON routes in-process.

Every request goes through the TCP application without credentials, so a page cannot show more
than the port discloses to any client.

The web view renders its pages from these documents. Each document is cached by its path, so that
many browsers cause only one request.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec
import trio

from esnode.base.asgi import ASGIApp, Scope
from esnode.views.web.cache import ExpiringCache

_ENTRIES_MAX = 32


class Answer(NamedTuple):
    """A route's document. It is empty if the route refused, and `error` then says why."""

    document: dict[str, Any]
    error: str = ""
    code: str = ""


class PublicDocuments:
    """The documents of one agent, each shared by all pages for a short time."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app
        self._cache = ExpiringCache[Answer](_ENTRIES_MAX)

    async def get(
        self, path: str, lifetime_seconds: float, more_query: Callable[[], str] = str
    ) -> Answer:
        """Return the answer of a route, from the cache if it is younger than `lifetime_seconds`.

        Args:
            path: the route with its query, and also the cache key. Text after a ``#`` is not
                requested; it only gives the same route separate cache entries, such as one for
                each chart period.
            lifetime_seconds: how long a new answer stays in the cache.
            more_query: returns further parameters, such as ``&from=...``. They depend on the time,
                so they must not be part of the key. The default, `str`, returns "".
        """

        async def read() -> Answer:
            return await self._request(path.partition("#")[0] + more_query())

        return await self._cache.get(path, read, lifetime_seconds)

    async def _request(self, target: str) -> Answer:
        path, _, query = target.partition("?")
        status = 500
        pieces: list[bytes] = []
        is_received = False

        async def receive() -> Scope:
            nonlocal is_received
            if is_received:  # the application waits here for a disconnect, until it has answered
                await trio.sleep_forever()
            is_received = True
            return {"type": "http.request", "body": b""}

        async def send(message: Scope) -> None:
            nonlocal status
            status = message.get("status", status)
            pieces.append(message.get("body", b""))

        scope = {
            "type": "http",
            "method": "GET",
            "path": path,
            "query_string": query.encode(),
            "headers": [(b"host", b"localhost")],
        }
        await self._app(scope, receive, send)
        try:
            document = msgspec.json.decode(b"".join(pieces))
        except msgspec.DecodeError:
            return Answer({}, f"{path} returned no document")
        if status != 200:
            return Answer({}, str(document.get("error")), str(document.get("code", "")))
        return Answer(document if isinstance(document, dict) else {"items": document})

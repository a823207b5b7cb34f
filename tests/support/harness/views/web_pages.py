"""The web view without a browser, and a reverse proxy in front of an agent."""

import html
import http.client
import json
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from esnode.agent.api.routes.web_view import WebView
from esnode.agent.api.web import Request, Response
from tests.support.harness.agent.agents import ask

PREFIX = "/lab/esnode"


class Pages:
    """The web view without an agent.

    The function `answer` supplies the document of each API route, or None for a 404.
    """

    def __init__(self, answer: Callable[[str], object]) -> None:
        self.requested: list[str] = []
        self._answer = answer
        self._view = WebView(self._app)

    async def _app(self, scope, receive, send) -> None:
        target = f"{scope['path']}?{scope['query_string'].decode()}".rstrip("?")
        self.requested.append(target)
        document = self._answer(target) or {"error": "no such route", "code": "no-cluster"}
        status = 404 if "error" in document else 200
        await Response(json.dumps(document), status)(scope, receive, send)

    async def get(self, query: str = "", cookie: str = "") -> Response:
        headers = [(b"cookie", cookie.encode())]
        request = Request({"headers": headers, "query_string": query.encode()})
        return await self._view.respond(request)

    async def html(self, query: str = "", cookie: str = "") -> str:
        return (await self.get(query, cookie)).body.decode()


def visible_text(markup: str) -> str:
    without_blocks = re.sub(r"</?(p|div|li|td|th|dt|dd|h\d)\b[^>]*>", " ", markup)
    return " ".join(html.unescape(re.sub(r"<[^>]*>", "", without_blocks)).split())


def figures(markup: str) -> dict[str, str]:
    """The text of each element with a `data-figure` attribute, by that name."""
    found = re.findall(r'<(\w+)[^>]* data-figure="([^"]*)"[^>]*>(.*?)</\1>', markup, re.DOTALL)
    return {html.unescape(name): visible_text(inner) for _, name, inner in found}


@contextmanager
def reverse_proxy(port: int, fixed: dict[str, object] | None = None) -> Iterator[str]:
    """Serve an agent below `PREFIX` only, and yield that address. `fixed` replaces documents."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            target = "/" + self.path.removeprefix(PREFIX).removeprefix("/")
            status, headers, body = 404, {}, b""
            if fixed and target in fixed:
                status, body = 200, json.dumps(fixed[target]).encode()
            elif self.path.startswith(PREFIX):
                try:
                    answer = ask(port, target, Accept=self.headers.get("Accept", "*/*"))
                    status, headers, body = answer.status, answer.headers, answer.body
                except OSError, http.client.HTTPException:
                    status, body = 502, b"<h1>Bad Gateway</h1>"
            self.send_response(status)
            for name, value in {**headers, "content-length": str(len(body))}.items():
                if name not in ("transfer-encoding", "connection"):
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *arguments: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}{PREFIX}"
        finally:
            server.shutdown()
            thread.join()

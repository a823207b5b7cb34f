"""Executes requests that arrive as lines of JSON, on the node. `relay_client` is the other end.

| Request | Replies |
|---|---|
| `{"hello": 2, "socket": PATH or null}` | `{"hello": 2}` |
| `{"id", "call": "document", ...}` | `{"id", "document"}` from `request_document` |
| `{"id", "call": "text", "path", "headers"}` | `{"id", "document": {"text"}}` from `fetch` |
| `{"id", "call": "follow", ...}` | `{"id", "event"}` for each event, then an empty document |
| `{"id", "call": "ping"}` | `{"id", "document": {}}` |
| `{"cancel": ID}` | None. Ends a `follow` |

A failure is `{"id", "error", "line", "fields"}`. Requests run concurrently.
"""

import json
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import IO, Any

from esnode.client import (
    AgentEndpoint,
    AgentRefused,
    AgentUnreachable,
    fetch,
    follow,
    request_document,
)

PROTOCOL = 2


def serve(
    source: IO[bytes], sink: IO[bytes], locate: Callable[[str | None], AgentEndpoint]
) -> None:
    """Serve until the input ends. `locate` gets the socket path that the client chose, if any."""
    server = _Server(sink, locate)
    try:
        for line in source:
            server.accept(line)
    finally:
        server.close()


class _Server:
    """Executes the requests of one client, each in a thread of its own."""

    def __init__(self, sink: IO[bytes], locate: Callable[[str | None], AgentEndpoint]) -> None:
        self._sink: IO[bytes] | None = sink
        self._sink_lock = threading.Lock()
        self._locate = locate
        self._endpoint = locate(None)
        self._active: set[int] = set()

    def close(self) -> None:
        self._active.clear()
        with self._sink_lock:
            self._sink = None

    def accept(self, line: bytes) -> None:
        try:
            request = {**json.loads(line)}
            if "hello" in request:
                self._endpoint = self._locate(request.get("socket"))
                # The newline ends whatever the login shell has printed.
                self._send({"hello": PROTOCOL}, prefix=b"\n")
            elif "cancel" in request:
                self._active.discard(request["cancel"])
            else:
                number = request.pop("id")
                self._active.add(number)
                threading.Thread(target=self._answer, args=(number, request), daemon=True).start()
        except (ValueError, TypeError, KeyError, RecursionError) as error:
            self._send(_invalid(error))

    def _answer(self, number: int, request: dict[str, Any]) -> None:
        self._send({"id": number, **self._result(number, request)})
        self._active.discard(number)

    def _result(self, number: int, request: dict[str, Any]) -> dict[str, Any]:
        try:
            return {"document": self._execute(number, request.pop("call", "document"), request)}
        except (AgentRefused, AgentUnreachable) as error:
            return {"error": type(error).__name__, "line": str(error), "fields": vars(error)}
        except (ValueError, TypeError, KeyError) as error:
            return _invalid(error)

    def _execute(self, number: int, call: str, arguments: dict[str, Any]) -> dict[str, Any]:
        match call:
            case "document":
                return request_document(self._endpoint, **arguments)
            case "text":
                response = fetch(self._endpoint, arguments["path"], **arguments["headers"])
                return {"text": response.text}
            case "follow":
                for event in follow(self._endpoint, **arguments):
                    if number not in self._active:
                        break
                    fields = {"event_id": event.event_id, "data": event.data}
                    self._send({"id": number, "event": fields})
                return {}
            case "ping":
                return {}
            case _:
                raise ValueError(f"unknown call {call!r}; upgrade esnode on the node")

    def _send(self, message: dict[str, Any], prefix: bytes = b"") -> None:
        with self._sink_lock, suppress(OSError):  # the input ends as well
            if self._sink is not None:
                self._sink.write(prefix + json.dumps(message).encode() + b"\n")
                self._sink.flush()


def _invalid(error: Exception) -> dict[str, Any]:
    return {"error": "AgentRefused", "line": f"invalid request: {error}", "fields": {}}

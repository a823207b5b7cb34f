"""Sends requests to a relay on a node. `relay_server` describes the protocol.

The relay runs on the node, at the far end of `ssh` or `kubectl exec`, and passes requests to the
agent's control socket. `Relay` is the connection that callers keep, and it reconnects if asked to.
`_Session` is one such connection attempt. A request's `order` is its POST body.
"""

import itertools
import json
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any

from esnode.base.clock import monotonic_seconds
from esnode.client import (
    TIMEOUT_SECONDS,
    AgentEndpoint,
    AgentForbids,
    AgentRefused,
    AgentStopped,
    AgentUnreachable,
)
from esnode.connection.channel import Channel, ProcessChannel
from esnode.connection.errors import ConnectionFailed
from esnode.connection.policy import ConnectPolicy
from esnode.connection.relay_server import PROTOCOL

TRANSIT_SECONDS = 30.0
"""Allowed for the network, on top of a request's own timeout."""
PING_SECONDS = 10.0
"""A stream that is idle for this long checks the connection."""
RECONNECT_SECONDS = 2.0
"""The minimum pause after a failed attempt to reconnect."""

_Message = dict[str, Any]
_ERRORS = {
    kind.__name__: kind
    for kind in (AgentForbids, AgentRefused, AgentStopped, AgentUnreachable, ConnectionFailed)
}
"""The errors that a relay may report, by class name."""


class Relay:
    """One connection that carries the requests of all threads."""

    def __init__(
        self,
        open_channel: Callable[[bool], Channel],
        name: str,
        policy: ConnectPolicy,
        socket_path: str | None = None,
    ) -> None:
        """Connect. `open_channel` takes whether it may prompt; `name` appears in errors."""
        self._open_channel = open_channel
        self._name = name
        self._socket_path = socket_path
        self._reconnect = policy.reconnects
        self._lock = threading.Lock()
        self._retry_at = 0.0
        self._retry_error = ""
        self._session = _Session(open_channel(policy.may_prompt), name)
        self._session.greet(socket_path, policy.seconds)

    def endpoint(self, url: str) -> AgentEndpoint:
        """Return an endpoint whose requests use this connection."""
        return AgentEndpoint(base_url=url, relay=self.request, relay_stream=self.stream)

    def request(self, arguments: _Message) -> _Message:
        """Return the document of one request, or raise its error."""
        return self._connected().request(arguments)

    def stream(self, arguments: _Message) -> Iterator[_Message]:
        """Yield the events of a `follow` request."""
        return self._connected().stream(arguments)

    def close(self) -> None:
        """End the connection and its process."""
        self._reconnect = False
        self._session.close()

    def _connected(self) -> _Session:
        with self._lock:
            if self._reconnect and self._session.is_ended:
                if monotonic_seconds() < self._retry_at:
                    raise ConnectionFailed(self._retry_error)
                self._session.close()
                try:
                    self._session = _Session(self._open_channel(False), self._name)
                    self._session.greet(self._socket_path, int(TRANSIT_SECONDS))
                except (AgentRefused, AgentUnreachable) as error:
                    self._retry_at = monotonic_seconds() + RECONNECT_SECONDS
                    self._retry_error = f"cannot reconnect: {error}"
                    raise ConnectionFailed(self._retry_error) from None
            return self._session


class _Session:
    """Matches replies to requests on one channel. Threads do the I/O, so waits can time out."""

    def __init__(self, channel: Channel, name: str) -> None:
        self._channel = channel
        self._name = name
        self._outbox: SimpleQueue[_Message | None] = SimpleQueue()
        self._greeting: SimpleQueue[_Message | None] = SimpleQueue()
        self._inboxes = {0: self._greeting}
        """By request ID. None is queued when the connection ends."""
        self._numbers = itertools.count(1)
        self._lock = threading.Lock()
        self._closing_lock = threading.Lock()
        self._start_error: Exception | None = None
        self.is_ended = False
        self._threads = [
            threading.Thread(target=loop, daemon=True) for loop in (self._read, self._write)
        ]
        for thread in self._threads:
            thread.start()

    def greet(self, socket_path: str | None, seconds: int) -> None:
        """Exchange greetings within `seconds`, or close the session and raise the reason."""
        self._outbox.put({"hello": PROTOCOL, "socket": socket_path})
        reply = None
        try:
            for _ in range(seconds):
                with suppress(Empty):
                    reply = self._greeting.get(timeout=1.0)
                    break
                self._channel.show_progress()
        except BaseException:
            self.close()
            raise
        if reply is None:
            raise self.close()
        if "hello" not in reply:
            self.close()
            raise AgentRefused(f"esnode on {self._name} is too old for --socket; upgrade it")

    def request(self, arguments: _Message) -> _Message:
        _, inbox = self._send(arguments)
        seconds = arguments.get("timeout_seconds", TIMEOUT_SECONDS) + TRANSIT_SECONDS
        if arguments.get("path", "").partition("?")[0] == "/v1/cluster":
            return self._slow_reply(inbox, seconds)
        suffix = "" if arguments.get("order") is None else "; the request may still take effect"
        try:
            return dict(self._checked(inbox.get(timeout=seconds), suffix)["document"])
        except Empty:
            raise self._lost(f"no reply within {seconds:g} s", suffix) from None

    def _slow_reply(self, inbox: SimpleQueue[_Message | None], seconds: float) -> _Message:
        """A large cluster's agent extends the timeout, so wait while the connection works."""
        while True:
            try:
                return dict(self._checked(inbox.get(timeout=seconds))["document"])
            except Empty:
                self.request({"call": "ping"})

    def stream(self, arguments: _Message) -> Iterator[_Message]:
        number, inbox = self._send({"call": "follow", **arguments})
        try:
            while True:
                try:
                    reply = self._checked(inbox.get(timeout=PING_SECONDS))
                except Empty:
                    self.request({"call": "ping"})
                    continue
                if "event" not in reply:
                    return
                yield reply["event"]
        finally:
            with self._lock:
                if self._inboxes.pop(number, None):
                    self._outbox.put({"cancel": number})

    def close(self) -> Exception:
        """End the session, and return the error to raise if the relay never started."""
        self._end()
        with self._closing_lock:
            if self._start_error is None:
                self._start_error = self._channel.close()
                for thread in self._threads:
                    thread.join(1.0)
            return self._start_error

    def _end(self) -> None:
        with self._lock:
            self.is_ended = True
            self._outbox.put(None)  # the end of its input ends the relay
            while self._inboxes:
                _, inbox = self._inboxes.popitem()
                inbox.put(None)

    def _send(self, arguments: _Message) -> tuple[int, SimpleQueue[_Message | None]]:
        inbox: SimpleQueue[_Message | None] = SimpleQueue()
        with self._lock:
            if not self.is_ended:
                number = next(self._numbers)
                self._inboxes[number] = inbox
                self._outbox.put({"id": number, **arguments})
                return number, inbox
        raise self._lost()

    def _checked(self, reply: _Message | None, suffix: str = "") -> _Message:
        """Return a reply, or raise the error that it reports. None means a lost connection."""
        if reply is None:
            raise self._lost(suffix=suffix)
        if "error" not in reply:
            return reply
        kind = _ERRORS.get(reply["error"], AgentRefused)
        line = reply["line"]
        fields = {key: reply["fields"][key] for key in ("status", "code") if key in reply["fields"]}
        if not fields.get("code") and kind is not ConnectionFailed:
            line = f"{self._name}: {line}"  # its paths and advice refer to the node
        raise kind(line, **fields)

    def _lost(self, cause: str = "", suffix: str = "") -> ConnectionFailed:
        """Close the session, and return the error to raise for a lost connection."""
        self.close()
        cause = cause or self._channel.last_error().rstrip(".")
        detail = f" ({cause})" if cause else ""
        return ConnectionFailed(f"lost the connection to {self._name}{detail}{suffix}")

    def _write(self) -> None:
        with suppress(OSError), self._channel.sink as sink:
            while (message := self._outbox.get()) is not None:
                sink.write(json.dumps(message).encode() + b"\n")
                sink.flush()

    def _read(self) -> None:
        try:
            with suppress(OSError), self._channel.source as source:
                for line in source:
                    if (reply := _parse_reply(line)) is not None:
                        self._deliver(reply)
                    elif line.strip() and isinstance(self._channel, ProcessChannel):
                        self._channel.last_output = line
        finally:
            self._end()

    def _deliver(self, reply: _Message) -> None:
        with self._lock:
            number = reply.get("id", 0)  # only the reply to the greeting has none
            if (inbox := self._inboxes.get(number)) is not None:
                if "event" not in reply:
                    del self._inboxes[number]
                inbox.put(reply)


def _parse_reply(line: bytes) -> _Message | None:
    """Return None for other output, such as the banner of a login shell."""
    try:
        reply: _Message = json.loads(line[max(0, line.find(b'{"')) :])
    except ValueError, RecursionError:
        return None
    match reply:
        case (
            {"hello": int()}
            | {"document": dict()}
            | {"event": dict()}
            | {"error": str(), "line": str(), "fields": dict()}
        ) if isinstance(reply.get("id", 0), int):
            return reply
    return None

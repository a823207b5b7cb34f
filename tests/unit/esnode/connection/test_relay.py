"""Commands reach a remote agent through a relay that runs over SSH.

Tests the relay's protocol, with both ends in this process.
"""

import io
import json
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from esnode.client import AgentEndpoint, AgentForbids, AgentRefused, follow, request_document
from esnode.connection import ConnectionFailed, relay_client
from esnode.connection.channel import SharedChannel
from esnode.connection.policy import ConnectPolicy
from esnode.connection.relay_client import Relay
from esnode.connection.relay_server import serve
from tests.support.examples import examples

JSON = st.recursive(
    st.none() | st.integers(0, 2) | st.sampled_from(["", "text", "follow", "ping"]),
    lambda inner: (
        st.lists(inner, max_size=2)
        | st.dictionaries(st.sampled_from(["id", "call", "cancel", "hello", "path"]), inner)
    ),
    max_leaves=4,
)


class SocketChannel(SharedChannel):
    """A relay channel on a socket, so that a test can cut the connection."""

    def __init__(self, connection):
        self._socket = connection
        self.source, self.sink = connection.makefile("rb"), connection.makefile("wb")

    def close(self):
        with self._socket, suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        return super().close()


@contextmanager
def relayed(request, stream=None, banner=b""):
    """Yield an endpoint whose requests reach these functions, and the server's socket."""
    agent = AgentEndpoint(base_url="", relay=request, relay_stream=stream)
    ours, theirs = socket.socketpair()
    with theirs, theirs.makefile("rb") as source, theirs.makefile("wb", 0) as sink:
        theirs.sendall(banner)
        server = threading.Thread(target=serve, args=(source, sink, lambda path: agent))
        server.start()
        with closing(Relay(lambda _: SocketChannel(ours), "n1", ConnectPolicy())) as relay:
            yield relay.endpoint("ssh://n1"), theirs
        server.join()


def test_slow_request_does_not_delay_another():
    started, released = threading.Event(), threading.Event()

    def answer(arguments):
        if arguments["path"] == "/slow":
            started.set()
            released.wait(60)
        return arguments

    with relayed(answer) as (endpoint, _), ThreadPoolExecutor() as pool:
        slow = pool.submit(request_document, endpoint, "/slow", schema="")
        started.wait(60)
        assert request_document(endpoint, "/fast", schema="")["path"] == "/fast"
        assert not slow.done()
        released.set()
        assert slow.result()["path"] == "/slow"


def test_error_keeps_its_type_status_and_code():
    def refuse(arguments):
        raise AgentForbids("no", status=403, code="not-allowed")

    with relayed(refuse) as (endpoint, _), pytest.raises(AgentForbids, match=r"^no$") as refused:
        request_document(endpoint, "/", schema="")
    assert (refused.value.status, refused.value.code) == (403, "not-allowed")


def test_abandoned_stream_ends_on_the_node():
    ended, abandoned = threading.Event(), threading.Event()

    def stream(arguments):
        try:
            while True:
                yield {"event_id": "1", "data": arguments["last_event_id"]}
                abandoned.wait(60)
        finally:
            ended.set()

    with relayed(dict, stream) as (endpoint, _):
        with closing(follow(endpoint, "/", last_event_id="7")) as events:
            assert next(events).data == "7"
        abandoned.set()
        assert ended.wait(60)


def test_lost_connection_says_that_a_change_may_have_applied():
    with relayed(lambda arguments: server.shutdown(socket.SHUT_RDWR) or {}) as (endpoint, server):
        with pytest.raises(ConnectionFailed, match="n1; the request may still take effect"):
            request_document(endpoint, "/", schema="", order={})
        with pytest.raises(ConnectionFailed, match=r"lost the connection to n1$"):
            request_document(endpoint, "/", schema="", order={})  # never sent


def test_relay_that_rejects_the_greeting_is_too_old():
    ours, theirs = socket.socketpair()
    theirs.sendall(b'{"error": "AgentRefused", "line": "invalid request", "fields": {}}\n')

    with theirs, pytest.raises(AgentRefused, match="esnode on n1 is too old"):
        Relay(lambda _: SocketChannel(ours), "n1", ConnectPolicy())


def test_silent_connection_ends_a_stream(monkeypatch):
    for name in ("PING_SECONDS", "TRANSIT_SECONDS", "TIMEOUT_SECONDS"):
        monkeypatch.setattr(relay_client, name, 0.01)
    ours, theirs = socket.socketpair()
    with theirs:
        theirs.sendall(b'{"hello": 2}\n')
        relay = Relay(lambda _: SocketChannel(ours), "n1", ConnectPolicy())

        with pytest.raises(ConnectionFailed, match="no reply within"):
            next(follow(relay.endpoint("ssh://n1"), "/"))


@settings(max_examples=examples(25))
@given(st.binary(max_size=20) | st.sampled_from([b'{"', b'{"error": 1}\n', b"[]\n", b'{"id": []}']))
def test_any_banner_is_skipped(banner):
    with relayed(dict, banner=banner) as (endpoint, _):
        assert request_document(endpoint, "/", schema="")["path"] == "/"


@settings(max_examples=examples(50))
@given(JSON.map(lambda value: json.dumps(value).encode()) | st.binary(max_size=10))
def test_server_answers_a_greeting_after_any_line(line):
    agent = AgentEndpoint(base_url="", relay=lambda a: a | {"text": ""}, relay_stream=lambda a: [])
    sink = io.BytesIO()

    serve(io.BytesIO(line + b'\n{"hello": 2}\n'), sink, lambda path: agent)

    assert b'{"hello": 2}' in sink.getvalue()

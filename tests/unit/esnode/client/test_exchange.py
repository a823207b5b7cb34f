"""The client works with what can stand before an agent: a proxy with a login, gzip and TLS."""

import base64
import gzip
import json
import socket
import ssl
import subprocess
import sys
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.client import (
    AgentRefused,
    AgentStopped,
    AgentUnreachable,
    exchange,
    fetch,
    request_document,
    url_endpoint,
)
from esnode.client.exchange import OpenResponse
from tests.support.harness.third_party.peer_processes import find_program

DOCUMENT = json.dumps({"schema": "x/1", "text": "a" * 100_000}).encode()
PACKED = gzip.compress(DOCUMENT)


def reply(body, *headers, status="200 OK"):
    head = "\r\n".join((f"HTTP/1.1 {status}", f"Content-Length: {len(body)}", *headers))
    return f"{head}\r\n\r\n".encode() + body


@contextmanager
def serving(response, tls=None):
    """Answer each request with these bytes. Yield the host and port, and the parsed requests."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            requests.append(self)
            self.wfile.write(response)

        def do_POST(self):
            self.do_GET()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_port}", requests
        finally:
            server.shutdown()
            thread.join()


def test_login_and_path_prefix_of_the_url_are_sent():
    with serving(reply(b"ok")) as (host, requests):
        response = fetch(f"http://ana:p%40ss%C3%BC@{host}/lab ü", "/v1/jobs/a%2Fb?user=x y")

    (request,) = requests
    assert response.text == "ok"
    assert request.path == "/lab%20%C3%BC/v1/jobs/a%2Fb?user=x%20y"
    assert request.headers["Host"] == host
    scheme, login = request.headers["Authorization"].split()
    assert (scheme, base64.b64decode(login).decode()) == ("Basic", "ana:p@ssü")


def test_large_request_arrives_whole_and_gzip_is_decoded():
    order = {"text": "b" * 3_000_000}
    with serving(reply(PACKED, "Content-Encoding: gzip")) as (host, requests):
        document = request_document(url_endpoint(f"http://{host}"), "/x", schema="x/", order=order)

    assert document == json.loads(DOCUMENT)
    assert json.loads(requests[0].body) == order
    assert requests[0].headers["Accept-Encoding"] == "gzip"


def test_proxy_variables_are_ignored(monkeypatch):
    with serving(reply(b"proxy")) as (proxy, _), serving(reply(b"agent")) as (host, _):
        for name in ("http_proxy", "HTTP_PROXY", "ALL_PROXY"):
            monkeypatch.setenv(name, f"http://{proxy}")
        for name in ("no_proxy", "NO_PROXY"):
            monkeypatch.delenv(name, raising=False)

        assert fetch(f"http://{host}", "/").text == "agent"


def test_redirect_is_not_followed():
    with (
        serving(reply(b"", "Location: /login", status="302 Found")) as (host, requests),
        pytest.raises(AgentRefused, match="answered 302"),
    ):
        fetch(f"http://{host}", "/")

    assert len(requests) == 1


def test_informational_response_is_skipped():
    with serving(b"HTTP/1.1 103 Early Hints\r\n\r\n" + reply(b"ok")) as (host, _):
        assert fetch(f"http://{host}", "/").text == "ok"


@pytest.mark.parametrize(
    "response",
    [
        pytest.param(b"", id="nothing"),
        pytest.param(b"SSH-2.0-OpenSSH\r\n\r\n", id="no HTTP"),
        pytest.param(reply(DOCUMENT)[:-1], id="cut body"),
        pytest.param(reply(PACKED[:-9], "Content-Encoding: gzip"), id="cut gzip"),
        pytest.param(reply(DOCUMENT, "Content-Encoding: gzip"), id="no gzip"),
        pytest.param(b"HTTP/1.1 101 Switching Protocols\r\n\r\n", id="another protocol"),
    ],
)
def test_broken_response_never_claims_that_nothing_was_sent(response):
    with serving(response) as (host, _), pytest.raises(AgentUnreachable) as caught:
        request_document(url_endpoint(f"http://{host}"), "/x", schema="x/", order={})

    assert not isinstance(caught.value, AgentStopped)
    assert str(caught.value).endswith("the request may still take effect")


def test_refused_connection_means_that_nothing_was_sent():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        endpoint = url_endpoint(f"http://127.0.0.1:{unused.getsockname()[1]}")

        with pytest.raises(AgentStopped, match="no agent answers"):
            request_document(endpoint, "/x", schema="x/", order={})


@pytest.mark.parametrize("url", ["localhost", "http://", "http://a..b", "http://127.0.0.1:70000"])
def test_invalid_url_is_named(url):
    with pytest.raises(AgentUnreachable, match="is not the URL of an agent"):
        fetch(url, "/status")


@pytest.mark.parametrize(("timeout_seconds", "is_in_time"), [(5.0, True), (2.0, False)])
def test_agent_can_extend_a_long_deadline(monkeypatch, timeout_seconds, is_in_time):
    read = OpenResponse.read

    def read_after_a_minute(response):
        later = exchange.monotonic_seconds() + 60
        monkeypatch.setattr(exchange, "monotonic_seconds", lambda: later)
        return read(response)

    monkeypatch.setattr(OpenResponse, "read", read_after_a_minute)
    monkeypatch.setattr(exchange, "_READ_BYTES", 1024)  # the body must arrive after the headers
    with serving(reply(DOCUMENT, "Esnode-Wait-Seconds: 90")) as (host, _):
        try:
            endpoint = url_endpoint(f"http://{host}")
            outcome = request_document(endpoint, "/", schema="x/", timeout_seconds=timeout_seconds)
        except AgentUnreachable as error:
            outcome = str(error)

    late = f"the agent at http://{host} did not answer within 2 s"
    assert outcome == (json.loads(DOCUMENT) if is_in_time else late)


def test_https_trusts_only_a_known_authority_and_the_right_name(tmp_path, monkeypatch):
    certificate, key = tmp_path / "certificate.pem", tmp_path / "key.pem"
    options = "req -x509 -newkey ed25519 -nodes -subj /CN=n1 -addext subjectAltName=IP:127.0.0.1"
    command = [find_program("openssl"), *options.split(), "-out", certificate, "-keyout", key]
    subprocess.run(command, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)

    with serving(reply(b"ok"), tls) as (host, requests):
        with pytest.raises(AgentUnreachable, match=r"is not trusted \(self.signed"):
            fetch(f"https://{host}", "/")
        with pytest.raises(AgentUnreachable, match="its URL begins with https://"):
            fetch(f"http://{host}", "/")
        monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
        with pytest.raises(AgentUnreachable, match=r"is not trusted \(Hostname mismatch"):
            fetch(f"https://{host.replace('127.0.0.1', 'localhost')}", "/")

        assert fetch(f"https://{host}", "/").text == "ok"

    assert len(requests) == 1


@given(st.lists(st.text("aü: \u2028")), st.sampled_from(["\n", "\r\n"]), st.integers(1, 9))
def test_lines_do_not_depend_on_how_the_body_arrives(lines, end, size):
    body = "".join(line + end for line in lines).encode()
    chunks = (body[start : start + size] for start in range(0, len(body), size))

    assert list(OpenResponse(200, {}, chunks).lines()) == lines


def test_library_imports_no_library_of_the_agent():
    script = (
        "import sys; from esnode.sdk import *; "
        "print(*{'httpx', 'httpcore', 'trio', 'rich'} & sys.modules.keys())"
    )

    assert subprocess.check_output([sys.executable, "-c", script], text=True).strip() == ""

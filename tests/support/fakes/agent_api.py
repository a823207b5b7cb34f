"""A fake agent that serves given JSON responses over TCP and over a Unix socket.

It verifies and stores posted operator records as a real agent does.
"""

import base64
import json
import os
import re
import socketserver
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import msgspec

from cluster.base import system
from cluster.identity.chains import TrustedAuthority
from cluster.identity.enrolment import AuthorityKeys
from cluster.identity.keyring import Ed25519Verifier, read_certificate
from cluster.identity.operator_log import OperatorLog, read_log
from cluster.identity.operator_records import SignedRecord, read_signed_record
from esnode.jobs.model.job_query import JobQuery

Answer = tuple[int, dict[str, Any]]
NO_CLUSTER: Answer = (
    409,
    {"error": "this agent is in no cluster; `esnode cluster join`", "code": "no-cluster"},
)


def found_jobs(jobs, **changes):
    """Return an answer to the query for jobs."""
    return {
        "schema": "esnode.found_jobs/1",
        "caller": system.user_name(),
        "node": None,
        "jobs": jobs,
        "held": [],
        "silent_nodes": [],
        "older_nodes": [],
        "names": {},
        "warning": None,
        "is_starting": False,
        "is_discovering": False,
    } | changes


@dataclass(kw_only=True)
class FakeAgent:
    """A fake agent's responses, and the requests that it has received."""

    answers: dict[str, Answer | Callable[[], Answer]] = field(default_factory=dict)
    """The responses by path and query. Any other path gives 404."""
    found: dict[str, Any] = field(default_factory=dict)
    """Replaces parts of the answer to a query for jobs."""
    orders: list[tuple[str, dict[str, Any]]] = field(default_factory=list)
    records: list[SignedRecord] = field(default_factory=list)
    authority: TrustedAuthority | None = None
    """The cluster's certificate authority, against which the fake agent verifies
    signed commands.
    """
    streams: list[list[str]] = field(default_factory=list)
    """The lines to send to each successive client of the event stream, before closing it."""
    followed_from: list[str | None] = field(default_factory=list)
    """The Last-Event-ID header of each request for the event stream."""
    socket_path: Path = Path()
    url: str = ""

    def log(self) -> OperatorLog:
        """Return the signed operator commands that were posted to this agent, as a real node reads
        them.
        """
        assert self.authority is not None
        return read_log(
            self.records,
            self.authority,
            verifier=Ed25519Verifier(),
            read_certificate=read_certificate,
        )

    def answer(self, path: str) -> Answer:
        # Agents before 0.5.0 ignore these queries.
        if path.startswith(("/v1/cluster/operator-log?", "/v1/cluster?nodes=")):
            path = path.partition("?")[0]
        # The client selects the job again, so the fake need not.
        if path.startswith(("/v1/jobs?", "/v1/cluster/jobs?")):
            path = re.sub(r"[?&](job|user|state|name|fold|limit|node)=[^&]*", "", path)
        if path == "/v1/cluster/operator-log" and self.authority is not None:
            return 200, self._log_document()
        if path.startswith("/v1/control/jobs/locate?") and path not in self.answers:
            return 409, {"error": "the node is not in a cluster", "code": "no-cluster"}
        if path.startswith("/v1/control/jobs/find?"):
            return self._find(dict(parse_qsl(path.partition("?")[2])))
        given = self.answers.get(path, (404, {"error": "no such route; GET / lists them"}))
        return given() if callable(given) else given

    def _find(self, parameters: dict[str, str]) -> Answer:
        """Select among the jobs of `/v1/jobs`."""
        status, listing = self.answer("/v1/jobs")
        if status != 200:
            return status, listing
        query = msgspec.convert(parameters, JobQuery, strict=False)
        jobs = [
            {"node": None, "node_name": "", **job}
            for job in listing["jobs"]
            if query.selects(job["id"], job.get("name", ""), job.get("user", ""), job["phase"])
        ]
        return 200, found_jobs(jobs, **self.found)

    def take(self, path: str, order: dict[str, Any]) -> Answer:
        self.orders.append((path, order))
        if path == "/v1/control/cluster/records" and self.authority is not None:
            return self._keep(order)
        return self.answer(path)

    def _keep(self, order: dict[str, Any]) -> Answer:
        signed = read_signed_record(
            base64.b64decode(order["payload"]), base64.b64decode(order["signature"])
        )
        self.records.append(signed)
        refused = {one.hash: line for one, line in self.log().refused}
        if signed.hash in refused:
            self.records.remove(signed)
            return 400, {"error": refused[signed.hash].line, "code": "refused"}
        line = f"record {signed.record.sequence}: {type(signed.record.statement).__name__}"
        return 200, {"schema": "esnode.operator_record/1", "accepted": True, "line": line}

    def _log_document(self) -> dict[str, Any]:
        log = self.log()
        return {
            "schema": "esnode.operator_log/1",
            "records": [
                {
                    "payload": base64.b64encode(one.payload).decode(),
                    "signature": base64.b64encode(one.signature).decode(),
                    "line": f"record {one.record.sequence}",
                    "written_at": "2027-01-05T10:00:00Z",
                }
                for one in self.records
            ],
            "forks": [fork.line for fork in log.open_forks],
            "waiting": len(log.waiting),
        }


class _Tcp(ThreadingHTTPServer):
    daemon_threads = True
    block_on_close = False

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore the errors of a client that disconnects."""


class _Unix(socketserver.ThreadingUnixStreamServer):
    request_queue_size = 128  # commands send requests in parallel
    daemon_threads = True
    block_on_close = False

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore the errors of a client that disconnects."""


def _handler(agent: FakeAgent) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            if self.path.startswith("/v1/cluster/events?follow=1"):
                self._stream()
            else:
                self._send(*agent.answer(self.path))

        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self._send(*agent.take(self.path, json.loads(body)))

        def _send(self, status: int, document: dict[str, Any]) -> None:
            body = json.dumps(document).encode()
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def _stream(self) -> None:
            agent.followed_from.append(self.headers.get("Last-Event-ID"))
            if not agent.streams:
                self._send(*NO_CLUSTER)
                return
            lines = agent.streams.pop(0)
            self.send_response(200)
            self.send_header("Content-Type", "text/event-stream")
            self.send_header("Connection", "close")
            self.end_headers()
            self.wfile.write("".join(f"{line}\n" for line in lines).encode())
            self.close_connection = True

        def log_message(self, format: str, *args: object) -> None:
            pass

    return Handler


@contextmanager
def fake_agent(state_dir: Path, **known: Any) -> Iterator[FakeAgent]:
    """Run a fake agent on a free loopback port, and on this state directory's control socket."""
    agent = FakeAgent(**known)
    handler = _handler(agent)
    state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    agent.socket_path = state_dir / "agent.sock"
    with ExitStack() as stack:
        tcp = _Tcp(("127.0.0.1", 0), handler)
        # A socket's path is limited to 107 bytes, which pytest's directories can exceed.
        short = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "s"
        unix = _Unix(str(short), handler)
        agent.socket_path.symlink_to(short)
        agent.url = f"http://127.0.0.1:{tcp.server_address[1]}"
        for server in (tcp, unix):
            thread = threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True)
            thread.start()
            stack.callback(thread.join)
            stack.callback(server.server_close)
            stack.callback(server.shutdown)
        try:
            yield agent
        finally:
            os.unlink(agent.socket_path)


def of_cluster(keys: AuthorityKeys, document: dict[str, Any]) -> dict[str, Any]:
    """Return the status document with this cluster's ID and name."""
    cluster = document["cluster"] | {
        "id": str(keys.authority.cluster_id),
        "name": keys.authority.name,
    }
    return document | {"cluster": cluster}


def joined_answer(name: str = "gpu-01") -> Answer:
    """Return the response to a successful join."""
    return 200, {
        "schema": "esnode.cluster_join/1",
        "cluster": {"id": "7" * 32, "name": "lab"},
        "node": {"id": "9" * 32, "name": name, "rack": "r01"},
        "admitted": True,
        "detail": "",
    }

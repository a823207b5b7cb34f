"""Synchronous client for an agent's HTTP API.

An agent serves reads on its listen address, and both reads and control requests on the Unix socket
in its state directory. Every failure is raised with a one-line message for the user.
"""

import json
import os
import socket
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import SplitResult, urlsplit

from cluster.base import system
from cluster.base.structs import dataclass
from esnode.base.clock import monotonic_seconds
from esnode.base.gate_socket import read_gate_reason
from esnode.base.inputs.errors import BadValue
from esnode.base.socket_access import why_denied
from esnode.client.exchange import (
    Deadline,
    Response,
    UntrustedCertificate,
    connect_tcp,
    connect_unix,
    send_request,
)
from esnode.config.values import parse_url, without_credentials

if TYPE_CHECKING:
    from esnode.model.documents.status import NodeStatus
    from esnode.model.routes.route import Query

TIMEOUT_SECONDS = 5.0
FORWARD_PATH = "/v1/control/jobs/forward"
"""The route on which an agent passes a request on to another node."""
FORWARD_SECONDS = 65.0
STREAM_SILENT_SECONDS = 40.0
"""Agents send a keep-alive at least every 15 s."""
_WAIT_SECONDS_MAX = 300
"""The longest extension of the deadline that an agent can ask for with `Esnode-Wait-Seconds`."""
_EXTENDED_FROM_SECONDS = 3.0
"""The shortest timeout that an agent may extend. Callers such as shell completion cannot wait."""
_SOCKET_PATH_BYTES_MAX = 107
"""Source: unix(7), sun_path of 108 bytes with the NUL at its end."""
_LINE_CHARACTERS_MAX = 400
_SERVICE_ADVICE = "check `systemctl status esnode`. Without that service,"


class AgentUnreachable(Exception):
    """The agent did not respond."""


class AgentStopped(AgentUnreachable):
    """Nothing is listening, so the request was certainly not executed."""


class AgentRefused(Exception):
    """The server returned an error or an unexpected response."""

    def __init__(self, line: str, *, status: int = 0, code: str = "") -> None:
        super().__init__(line)
        self.status = status
        """HTTP status; 0 if the response is not from an esnode agent."""
        self.code = code
        """Machine-readable error code, or empty."""


class AgentForbids(AgentRefused):
    """The caller lacks permission."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentEndpoint:
    """The URL or Unix socket of an agent."""

    base_url: str
    socket_path: Path | None = None
    """If set, the URL's host is used only for the Host header."""
    start: str = "esnode agent"
    """The command that starts this agent, for error messages."""
    wrap: Callable[[str, Mapping[str, object] | None], Mapping[str, object]] | None = None
    """Set to reach another node through this agent: builds the forwarded request."""
    relay: Callable[[dict[str, Any]], dict[str, Any]] | None = None
    """Set to run `request_document` elsewhere: takes its arguments and returns its result."""
    relay_stream: Callable[[dict[str, Any]], Iterator[dict[str, Any]]] | None = None
    """The same for `follow`."""
    selector: str = "--state-dir"
    """How the user selects another socket, for error messages."""

    @property
    def shown(self) -> str:
        """The address without credentials, for display."""
        return str(self.socket_path or without_credentials(self.base_url))


def url_endpoint(base_url: str) -> AgentEndpoint:
    """Return the endpoint for an agent's listen address."""
    return AgentEndpoint(base_url=base_url)


def socket_endpoint(path: Path, *, options: str = "") -> AgentEndpoint:
    """Return the endpoint for a control socket; `options` go into the suggested start command."""
    return AgentEndpoint(
        base_url="http://localhost", socket_path=path, start=f"esnode agent{options}"
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerSentEvent:
    """A server-sent event."""

    event_id: str
    """Empty if the event has no id."""
    data: str


def fetch(base_url: str | AgentEndpoint, path: str, **headers: str) -> Response:
    """Send a GET request to a URL or an endpoint.

    Raises:
        AgentUnreachable: the connection failed or timed out.
        AgentRefused: the status is not 200.
    """
    endpoint = _as_endpoint(base_url)
    if endpoint.relay is not None:
        result = endpoint.relay({"call": "text", "path": path, "headers": headers})
        return Response(200, result["text"].encode())
    with _one_line_errors(endpoint, TIMEOUT_SECONDS):
        response = _send(endpoint, "GET", path, headers=headers, timeout_seconds=TIMEOUT_SECONDS)
    _check_response(endpoint, path, response)
    return response


def fetch_status(base_url: str | AgentEndpoint) -> "NodeStatus":
    """Fetch the node's status document.

    Raises:
        AgentUnreachable, AgentRefused: as `fetch`, or the server is not an agent.
    """
    document = request_document(_as_endpoint(base_url), "/status", schema="esnode.status/")
    return cast("NodeStatus", document)


def _as_endpoint(target: str | AgentEndpoint) -> AgentEndpoint:
    return url_endpoint(target) if isinstance(target, str) else target


def request_document(
    endpoint: AgentEndpoint,
    path: str,
    *,
    schema: str,
    order: Mapping[str, object] | None = None,
    timeout_seconds: float = TIMEOUT_SECONDS,
) -> dict[str, Any]:
    """GET `path`, or POST `order` to it, and return a document of the given schema.

    `order` is the JSON body of a control request. `schema` is a prefix of the document's `schema`
    field: "esnode.status/" accepts every version of that document.

    Raises:
        AgentStopped: nothing is listening, so the request was not executed.
        AgentUnreachable: the response timed out or was incomplete.
        AgentForbids: the caller lacks permission.
        AgentRefused: the status is not 200, or the schema does not match.
    """
    is_write = order is not None
    if endpoint.wrap is not None:
        order = endpoint.wrap(path, order)
        path = FORWARD_PATH
        timeout_seconds = FORWARD_SECONDS
    if endpoint.relay is not None:
        return endpoint.relay(
            {"path": path, "schema": schema, "order": order, "timeout_seconds": timeout_seconds}
        )
    with _one_line_errors(endpoint, timeout_seconds, is_write=is_write):
        response = _send(
            endpoint,
            "GET" if order is None else "POST",
            path,
            order=order,
            timeout_seconds=timeout_seconds,
        )
    _check_response(endpoint, path, response)
    return _read_document(endpoint, response, schema)


def problems_query(*names: str) -> "Query":
    """Return the query of a cluster status that may omit the nodes of healthy racks not named."""
    if len(names) > 64:  # the agent's limit
        return {}
    return {"nodes": "problems", "with": ",".join(names) or None}


def problems_path(*names: str) -> str:
    """Return the path that asks for the cluster's status with these nodes' problems."""
    from esnode.model.routes.cluster import CLUSTER_STATUS

    return CLUSTER_STATUS.target(query=problems_query(*names))


def follow(
    endpoint: AgentEndpoint, path: str, *, last_event_id: str = ""
) -> Iterator[ServerSentEvent]:
    """Yield server-sent events until the stream ends.

    Raises:
        AgentUnreachable, AgentRefused: as `request_document`, or the stream stalled.
    """
    if endpoint.relay_stream is not None:
        for fields in endpoint.relay_stream({"path": path, "last_event_id": last_event_id}):
            yield ServerSentEvent(event_id=fields["event_id"], data=fields["data"])
        return
    headers = {"Accept": "text/event-stream"}
    if last_event_id:
        headers["Last-Event-ID"] = last_event_id
    url = _url(endpoint, path)
    deadline = Deadline(TIMEOUT_SECONDS)
    with (
        _one_line_errors(endpoint, STREAM_SILENT_SECONDS),
        _connect(endpoint, url, deadline) as connection,
    ):
        response = send_request(connection, deadline, "GET", url, headers)
        if response.status_code != 200:
            _check_response(endpoint, path, response.read())
        event_id = ""
        data = []
        # An event is a group of "name: value" lines that ends with an empty line. Any line,
        # including a keep-alive, moves the deadline.
        for line in response.lines():
            deadline.at_seconds = monotonic_seconds() + STREAM_SILENT_SECONDS
            name, _, value = line.partition(":")
            value = value.removeprefix(" ")
            if name == "id":
                event_id = value
            elif name == "data":
                data.append(value)
            elif not line and data:
                yield ServerSentEvent(event_id=event_id, data="\n".join(data))
                data = []


def _send(
    endpoint: AgentEndpoint,
    method: str,
    path: str,
    *,
    timeout_seconds: float,
    headers: Mapping[str, str] | None = None,
    order: Mapping[str, object] | None = None,
) -> Response:
    """Send a request under one overall deadline, so that a slow response cannot block forever."""
    url = _url(endpoint, path)
    deadline = Deadline(timeout_seconds)
    body = b""
    if order is not None:
        body = json.dumps(order).encode()  # ASCII-escaped: arguments may not be valid UTF-8
        headers = {"Content-Type": "application/json", **(headers or {})}
    with _connect(endpoint, url, deadline) as connection:
        response = send_request(connection, deadline, method, url, headers or {}, body)
        # The agent of a large cluster says at once how long reading its racks may take.
        wait = response.headers.get("esnode-wait-seconds", "")[:6]
        if wait.isdecimal() and timeout_seconds >= _EXTENDED_FROM_SECONDS:
            deadline.at_seconds += min(int(wait), _WAIT_SECONDS_MAX)
        return response.read()


def _url(endpoint: AgentEndpoint, path: str) -> SplitResult:
    """Return the URL of a request. The endpoint's URL can have a login and a path prefix."""
    try:
        return urlsplit(parse_url(endpoint.base_url) + path)
    except BadValue, ValueError:
        raise AgentUnreachable(_not_a_url_text(endpoint)) from None


def _connect(endpoint: AgentEndpoint, url: SplitResult, deadline: Deadline) -> socket.socket:
    """Connect to the agent, or raise an error that says why not.

    Only this step raises `AgentStopped`, which promises that nothing was sent.
    """
    if endpoint.socket_path is not None:
        return _connect_to_socket(endpoint, endpoint.socket_path, deadline)
    try:
        return connect_tcp(url, deadline)
    except TimeoutError:
        raise
    except UnicodeError:  # a host name with an empty or too long label
        raise AgentUnreachable(_not_a_url_text(endpoint)) from None
    except UntrustedCertificate as error:
        raise AgentUnreachable(
            f"the certificate of the agent at {endpoint.shown} is not trusted ({error}); pass "
            "--agent with the certificate's host name, and set SSL_CERT_FILE to its authority"
        ) from None
    except OSError as error:
        kind = AgentStopped if isinstance(error, ConnectionRefusedError) else AgentUnreachable
        raise kind(_no_answer_text(endpoint, error)) from None


def _connect_to_socket(endpoint: AgentEndpoint, path: Path, deadline: Deadline) -> socket.socket:
    if system.IS_WINDOWS or not (system.IS_LINUX or os.path.exists(path)):
        raise AgentStopped(
            f"{system.needs_linux('a local control socket')}; select a node with --socket "
            "ssh://NODE"
        )
    if len(os.fsencode(path)) > _SOCKET_PATH_BYTES_MAX:
        raise AgentUnreachable(
            f"{path}: the path of a socket has at most {_SOCKET_PATH_BYTES_MAX} bytes; give the "
            "agent a shorter --state-dir"
        )
    try:
        return connect_unix(str(path), deadline)
    except TimeoutError:
        raise
    except PermissionError:
        raise AgentForbids(why_denied(path), status=403) from None
    except OSError as error:
        # The power gate has a socket of its own. An answer there shows that the agent is running.
        if (reason := read_gate_reason(path.parent)) is not None and path.name == "agent.sock":
            hint = "check that the disk has space and was mounted before the agent started"
            raise AgentStopped(
                f"the agent is running, but has no control socket at {path}: {reason or hint}"
            ) from None
        raise AgentStopped(
            f"no agent answers at {path} ({error.strerror}); {_SERVICE_ADVICE} start one with "
            f"`{endpoint.start}`, or select another with {endpoint.selector}"
        ) from None


@contextmanager
def _one_line_errors(
    endpoint: AgentEndpoint, timeout_seconds: float, *, is_write: bool = False
) -> Iterator[None]:
    """Translate a failed exchange. A write without an answer may have been executed anyway."""
    write_caveat = "; the request may still take effect" if is_write else ""
    try:
        yield
    except TimeoutError:
        raise AgentUnreachable(
            f"the agent at {endpoint.shown} did not answer within {timeout_seconds:g} s"
            f"{write_caveat}"
        ) from None
    except OSError as error:
        if endpoint.socket_path is not None or is_write:
            raise AgentUnreachable(
                f"the agent at {endpoint.shown} closed the connection ({error}){write_caveat}"
            ) from None
        text = _no_answer_text(endpoint, error)
        # A server that expects TLS closes a plain connection without a response.
        if endpoint.base_url.startswith("http://"):
            text += ". If the agent has a TLS certificate, its URL begins with https://"
        raise AgentUnreachable(text) from None


def _check_response(endpoint: AgentEndpoint, path: str, response: Response) -> None:
    """Raise the error that a response reports, unless its status is 200."""
    status = response.status_code
    if status == 200:
        return
    code = ""
    try:
        problem = json.loads(response.content)
        line = str(problem["error"])
        code = str(problem.get("code", ""))
    except ValueError, KeyError, TypeError, AttributeError:
        text = response.text.strip().splitlines()[:1]
        detail = f": {text[0][:200]}" if text else ""
        line = f"{endpoint.shown}{path} answered {status}{detail}"
        if status == 404:  # an agent's 404 is JSON
            line = _not_an_agent_text(endpoint)
    else:
        line = "".join(c if c.isprintable() else " " for c in line)[:_LINE_CHARACTERS_MAX]
        if not code:  # single-node routes have no error code
            line = f"{endpoint.shown}{path} answered {status}: {line}"
    if code == "node-unreachable":
        raise AgentUnreachable(line)
    kind = AgentForbids if status in (401, 403) else AgentRefused
    raise kind(line, status=status, code=code)


def _read_document(endpoint: AgentEndpoint, response: Response, schema: str) -> dict[str, Any]:
    """Parse a response, or raise `AgentRefused` unless its `schema` starts with `schema`."""
    try:
        document = json.loads(response.content)
        actual_schema = document["schema"]
    except ValueError, KeyError, TypeError, RecursionError:
        actual_schema = ""
    if not str(actual_schema).startswith(schema):
        raise AgentRefused(_not_an_agent_text(endpoint))
    return dict(document)


def _not_a_url_text(endpoint: AgentEndpoint) -> str:
    return f"{endpoint.shown!r} is not the URL of an agent; write e.g. http://127.0.0.1:9100"


def _no_answer_text(endpoint: AgentEndpoint, error: OSError) -> str:
    return (
        f"no agent answers at {endpoint.shown} ({error}); {_SERVICE_ADVICE} start one with "
        "`esnode agent`, or name another with --agent URL"
    )


def _not_an_agent_text(endpoint: AgentEndpoint) -> str:
    return (
        f"the server at {endpoint.shown} is not an esnode agent; select one with --agent URL. If "
        "node_exporter has that port, the agent needs another listen_address to start"
    )

"""Minimal blocking gRPC client for the kubelet's `v1.PodResourcesLister/List`.

Uses h2, imported only on nodes with a kubelet, because a gRPC library would be larger than the
agent. Source: gRPC over HTTP/2.
"""

import socket
from urllib.parse import unquote

import h2.config
import h2.connection
import h2.errors
import h2.events
import h2.exceptions
import h2.settings

from esnode.base.clock import monotonic_seconds
from esnode.drivers.pod_resources import KubeletError

METHOD = "/v1.PodResourcesLister/List"
MAX_ANSWER_BYTES = 64 << 20
"""Nodes with many devices exceed gRPC's default of 4 MiB."""

_WINDOW_BYTES = 4 << 20
_PREFIX_BYTES = 5
"""gRPC message prefix: a compression flag and a four-byte length."""


def list_pod_resources(path: str, *, deadline_seconds: float) -> bytes:
    """Return a serialized `ListPodResourcesResponse`.

    Raises:
        KubeletError: the call failed, timed out or returned an invalid response.
        OSError: the socket is unreachable.
    """
    ends_at = monotonic_seconds() + deadline_seconds
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as stream:
        stream.settimeout(deadline_seconds)
        stream.connect(path)
        try:
            return _Call(stream, ends_at).run()
        except TimeoutError:
            raise KubeletError(f"no answer within {deadline_seconds:g} s") from None
        except h2.exceptions.ProtocolError as error:
            raise KubeletError(f"HTTP/2 protocol error: {type(error).__name__}") from None


class _Call:
    """One call on its own connection."""

    def __init__(self, stream: socket.socket, ends_at: float) -> None:
        self._socket = stream
        self._ends_at = ends_at
        config = h2.config.H2Configuration(client_side=True, header_encoding="utf-8")
        self._http = h2.connection.H2Connection(config)
        self._body = bytearray()
        self._headers: dict[str, str] = {}
        self._is_over = False

    def run(self) -> bytes:
        self._http.initiate_connection()
        self._http.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: _WINDOW_BYTES})
        self._http.increment_flow_control_window(_WINDOW_BYTES)
        number = self._http.get_next_available_stream_id()
        self._http.send_headers(
            number,
            [
                (":method", "POST"),
                (":scheme", "http"),
                (":path", METHOD),
                (":authority", "localhost"),
                ("content-type", "application/grpc"),
                ("te", "trailers"),
                ("user-agent", "esnode"),
            ],
        )
        self._http.send_data(number, bytes(_PREFIX_BYTES), end_stream=True)
        self._send()
        while not self._is_over:
            self._apply_deadline()
            received = self._socket.recv(256 << 10)
            if not received:
                raise KubeletError("connection closed before the response was complete")
            for event in self._http.receive_data(received):
                self._handle_event(event)
            self._send()
        return self._message()

    def _apply_deadline(self) -> None:
        left = self._ends_at - monotonic_seconds()
        if left <= 0:
            raise TimeoutError
        self._socket.settimeout(left)

    def _send(self) -> None:
        if waiting := self._http.data_to_send():
            self._apply_deadline()
            self._socket.sendall(waiting)

    def _handle_event(self, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
            self._headers.update((str(name), str(value)) for name, value in event.headers or ())
        elif isinstance(event, h2.events.DataReceived):
            self._body += event.data or b""
            if len(self._body) > MAX_ANSWER_BYTES:
                raise KubeletError(f"the response is longer than {MAX_ANSWER_BYTES} bytes")
            if event.flow_controlled_length:
                length = event.flow_controlled_length
                self._http.acknowledge_received_data(length, event.stream_id)
        elif isinstance(event, h2.events.StreamEnded):
            self._is_over = True
        elif isinstance(event, h2.events.StreamReset | h2.events.ConnectionTerminated):
            raise KubeletError(f"call aborted (HTTP/2 error {event.error_code})")

    def _message(self) -> bytes:
        status = self._headers.get("grpc-status", "")
        if status != "0":
            message = ascii(unquote(self._headers.get("grpc-message", ""))[:160])[1:-1]
            code = f"gRPC status {status}" if status else f"HTTP {self._headers.get(':status')}"
            raise KubeletError(f"request refused: {code} {message}".rstrip())
        length = int.from_bytes(self._body[1:_PREFIX_BYTES])
        if len(self._body) != _PREFIX_BYTES + length or self._body[0]:
            raise KubeletError("the response is not a single uncompressed gRPC message")
        return bytes(self._body[_PREFIX_BYTES:])

"""A kubelet's pod-resources socket, for tests: real HTTP/2 and gRPC frames on a real socket."""

import socket
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import h2.config
import h2.connection
import h2.events

Behaviour = Callable[[h2.connection.H2Connection, int], None]
"""The kubelet's reaction to a complete request, given the connection and the stream ID."""


def field(number: int, content: bytes | str) -> bytes:
    """Encode a protobuf field that holds a string or a message."""
    content = content.encode() if isinstance(content, str) else content
    return varint(number << 3 | 2) + varint(len(content)) + content


def varint(value: int) -> bytes:
    parts = bytearray()
    while value > 0x7F:
        parts.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes(parts) + bytes([value])


def container(name: str, devices: Mapping[str, Sequence[str]], extra: bytes = b"") -> bytes:
    given = b"".join(
        field(2, field(1, resource) + b"".join(field(2, one) for one in ids) + field(3, b""))
        for resource, ids in devices.items()
    )
    # Field 3 has the container's exclusive CPUs as packed numbers, which esnode must skip.
    return field(1, name) + given + field(3, bytes([1, 2, 3])) + extra


def claim(driver: str, device: str) -> bytes:
    """Encode a device that was allocated through Dynamic Resource Allocation."""
    claimed = (
        field(1, field(1, "k8s.x/claim=y")) + field(2, driver) + field(3, "node") + field(4, device)
    )
    return field(5, field(2, "one-gpu") + field(3, "team-a") + field(4, claimed))


def pod(namespace: str, name: str, *containers: bytes) -> bytes:
    return field(
        1, field(1, name) + field(2, namespace) + b"".join(field(3, c) for c in containers)
    )


def answering(message: bytes, *, status: str = "0", expected_text: str = "") -> Behaviour:
    """Return a behaviour that sends a gRPC response, within the client's flow control window."""

    def behave(http: h2.connection.H2Connection, stream: int) -> None:
        if status == "0":
            http.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
            http.esnode_body = b"\0" + len(message).to_bytes(4) + message  # type: ignore[attr-defined]
        else:
            trailers = [
                (":status", "200"),
                ("grpc-status", status),
                ("grpc-message", expected_text),
            ]
            http.send_headers(stream, trailers, end_stream=True)

    return behave


def silent(http: h2.connection.H2Connection, stream: int) -> None:
    """Accept the request, and never respond."""


@contextmanager
def kubelet(folder: Path, behave: Behaviour) -> Iterator[str]:
    """Run a kubelet that serves one call at a time, and yield the path of its socket."""
    path = str(folder / "kubelet.sock")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
        listener.bind(path)
        listener.listen()
        thread = threading.Thread(target=_serve, args=(listener, behave), daemon=True)
        thread.start()
        yield path
        listener.shutdown(socket.SHUT_RDWR)
    thread.join(10)


def _serve(listener: socket.socket, behave: Behaviour) -> None:
    while True:
        try:
            client, _ = listener.accept()
        except OSError:
            return
        with client:
            _talk(client, behave)


def _talk(client: socket.socket, behave: Behaviour) -> None:
    http = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
    http.initiate_connection()
    body, stream = b"", 0
    try:
        client.sendall(http.data_to_send())
        while received := client.recv(65536):
            for event in http.receive_data(received):
                if isinstance(event, h2.events.StreamEnded) and event.stream_id:
                    stream = event.stream_id
                    behave(http, stream)
                    body = getattr(http, "esnode_body", b"")
            while body and (room := min(http.local_flow_control_window(stream), 16384)):
                http.send_data(stream, body[:room])
                body = body[room:]
                if not body:
                    http.send_headers(stream, [("grpc-status", "0")], end_stream=True)
            client.sendall(http.data_to_send())
    except OSError:  # the client has disconnected
        return

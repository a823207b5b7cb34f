"""The machine's best transfer speed: TLS and SHA-256 with blocking calls in C, and no disk.

`python -m tests.benchmarks.checkpoints.limit FOLDER MIB` prints the seconds; one process sends, the
other receives and hashes, as source and destination do.
"""

import hashlib
import os
import random
import socket
import sys
import time
from pathlib import Path

from tests.support.harness.cluster.stream_ends import End

MIB = 2**20


def send(connection: socket.socket, end: End, size_mib: int) -> None:
    data = random.Random(1).randbytes(4 * MIB)
    with end.server_context().wrap_socket(connection, server_side=True) as stream:
        for _ in range(size_mib // 4):
            stream.sendall(data)


def receive(connection: socket.socket, end: End) -> float:
    """Receive and hash the stream, and return the seconds that this took."""
    buffer, digest = bytearray(MIB), hashlib.sha256()
    began = time.perf_counter()
    with end.client_context().wrap_socket(connection, suppress_ragged_eofs=True) as stream:
        while count := stream.recv_into(buffer):
            digest.update(memoryview(buffer)[:count])
    return time.perf_counter() - began


def main() -> None:
    end, size_mib = End.make(Path(sys.argv[1])), int(sys.argv[2])
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = listener.getsockname()
        if os.fork() == 0:
            send(listener.accept()[0], end, size_mib)
            os._exit(0)
    print(receive(socket.create_connection(address), end))
    os.wait()


if __name__ == "__main__":
    main()

"""An abstract Unix socket that says why the power gate is closed.

The *power gate* says whether the node's power limits are in place, so that work may start. A
command that cannot reach the agent's control socket asks here, to learn whether the agent is
running and what is wrong.

The control socket needs a writable state directory; this one needs no file. It has no access
control, so its text only ever explains an error and never opens the gate.
"""

import contextlib
import os
import socket
import zlib
from collections.abc import Callable
from pathlib import Path

_BYTES_MAX = 1000
_TIMEOUT_SECONDS = 1.0


async def serve_gate_reason(state_folder: Path, reason: Callable[[], str]) -> None:
    """Send the reason to every client until cancelled. Returns if the name is taken."""
    import trio

    with trio.socket.socket(socket.AF_UNIX) as listener, contextlib.suppress(OSError):
        await listener.bind(_address(state_folder))
        listener.listen()
        while True:
            connection, _ = await listener.accept()
            with connection, contextlib.suppress(OSError):
                await connection.send(reason().encode(errors="replace")[:_BYTES_MAX])


def read_gate_reason(state_folder: Path) -> str | None:
    """Return the agent's reason, which is empty if the gate is open; None if no agent answers."""
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(_TIMEOUT_SECONDS)
            connection.connect(_address(state_folder))
            text = connection.recv(_BYTES_MAX).decode(errors="replace")
    except OSError:
        return None
    return "".join(filter(str.isprintable, text))


def _address(state_folder: Path) -> bytes:
    # The leading NUL makes the name abstract. The checksum separates the agents of one host.
    return b"\0esnode-gate-%08x" % zlib.crc32(os.fsencode(os.path.realpath(state_folder)))

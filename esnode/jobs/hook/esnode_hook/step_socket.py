"""Sends the step counts of this process to the agent, from a background thread.

The process listens on an abstract Unix socket that is named after its pid, so it needs no path
to the agent and no permission. It never reads from a connection.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import threading
import time
from typing import TYPE_CHECKING

from . import formats, step_targets

if TYPE_CHECKING:
    from .step_clock import StepClock

REPORT_INTERVAL_SECONDS = 0.5
_READERS_MAX = 8


class StepSocket:
    """Reports until the process exits. A slow or absent reader never delays a step."""

    def __init__(self, clock: StepClock) -> None:
        self._clock = clock
        self._readers: list[socket.socket] = []
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._listener.setblocking(False)
        self._listener.bind(formats.steps_address(os.getpid()))
        self._listener.listen(_READERS_MAX)
        threading.Thread(target=self._run, name="esnode-steps", daemon=True).start()

    def close(self) -> None:
        """Close the sockets in a forked process, where the thread does not exist."""
        for connection in (self._listener, *self._readers):
            with contextlib.suppress(OSError):
                connection.close()

    def _run(self) -> None:
        while True:
            time.sleep(REPORT_INTERVAL_SECONDS)
            self._accept()
            if self._readers:
                report = self._report()
                self._readers = [reader for reader in self._readers if _send(reader, report)]

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            for _ in range(_READERS_MAX):
                reader = self._listener.accept()[0]
                reader.setblocking(False)
                self._readers.append(reader)
                if len(self._readers) > _READERS_MAX:
                    self._readers.pop(0).close()

    def _report(self) -> bytes:
        stepped_at_seconds = self._clock.stepped_at_seconds or 0.0
        fields = {
            "schema": formats.STEPS_SCHEMA,
            **self._clock.totals._asdict(),
            "idle_seconds": time.monotonic() - stepped_at_seconds,
            **step_targets.progress(stepped_at_seconds),
        }
        return json.dumps(fields).encode()


def _send(reader: socket.socket, report: bytes) -> bool:
    """Return whether the reader is still connected."""
    try:
        reader.send(report, socket.MSG_NOSIGNAL)
    except BlockingIOError:
        return True
    except OSError:
        reader.close()
        return False
    return True

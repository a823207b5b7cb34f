"""The standard streams of a `job exec` without a terminal, which must carry any bytes unchanged.

An exchange has one stream of output, so each piece has a header with its descriptor and length.
"""

import contextlib
import os
import signal
import struct
from typing import Any

from esnode.jobs.supervisor.interactive import OUTPUT_BYTES_MAX, SIGNALS, Relay
from esnode.jobs.supervisor.launch_file import Launch

_HEADER = struct.Struct("!BI")
_STDOUT, _STDERR = 1, 2


def take_pieces(received: bytearray) -> list[tuple[int, bytes]]:
    """Remove the complete pieces from a client's buffer; return each with its descriptor."""
    pieces = []
    while len(received) >= _HEADER.size:
        stream, length = _HEADER.unpack_from(received)
        end = _HEADER.size + length
        if len(received) < end:
            break
        pieces.append(
            (_STDOUT if stream == _STDOUT else _STDERR, bytes(received[_HEADER.size : end]))
        )
        del received[:end]
    return pieces


class Pipes(Relay):
    """Relays three pipes. The command's ends stay open here, so that no pipe reports its end."""

    def __init__(self, launch: Launch, timeout_seconds: float) -> None:
        job_input, self._input_fd = os.pipe()
        output, job_output = os.pipe()
        errors, job_errors = os.pipe()
        self.job_fds = job_input, job_output, job_errors
        self.process_group = 0
        self._sources = {_STDERR: errors, _STDOUT: output}
        self._has_all_input = False
        for descriptor in (self._input_fd, output, errors):
            os.set_blocking(descriptor, False)
            if os.geteuid() == 0:  # the command may open /dev/stdout
                os.fchown(descriptor, launch["uid"], launch["gid"])
        super().__init__(timeout_seconds)

    def readers(self, *, is_stopping: bool) -> list[int]:
        """Return the descriptors to poll for reading."""
        has_room = len(self._output) < OUTPUT_BYTES_MAX
        return [self._listener.fileno(), *(self._sources.values() if has_room else ())]

    def writers(self) -> list[int]:
        """Return the descriptors to poll for writing."""
        is_open = self._input_fd >= 0 and self.environment is not None
        return [self._input_fd] if self._input and is_open else []

    def serve(self, readable: list[int]) -> None:
        """Read the job's output, and then serve the client."""
        self._read(OUTPUT_BYTES_MAX)
        super().serve(readable)
        if self._has_all_input and not self._input and self._input_fd >= 0:
            os.close(self._input_fd)
            self._input_fd = -1

    def _read(self, buffered_bytes_max: int) -> bool:
        earlier_count = len(self._output)
        for stream, source in self._sources.items():
            with contextlib.suppress(BlockingIOError):
                if data := os.read(source, max(0, buffered_bytes_max - len(self._output))):
                    self._add(stream, data)
        return len(self._output) > earlier_count

    def _add(self, stream: int, data: bytes) -> None:
        self._output += _HEADER.pack(stream, len(data)) + data

    def _add_error(self, line: str) -> None:
        self._add(_STDERR, f"{line}\n".encode())

    def _control(self, request: dict[str, Any]) -> None:
        self._has_all_input |= request["is_input_closed"]
        if request["signal"] in SIGNALS and self.process_group:
            with contextlib.suppress(OSError):
                os.killpg(self.process_group, signal.Signals["SIG" + request["signal"]])

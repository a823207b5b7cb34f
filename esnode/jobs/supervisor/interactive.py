"""The pseudo-terminal of an interactive job, and the socket through which the agent relays it.

The *client* is `esnode job submit --interactive`. It repeats an *exchange*, which carries its input
and returns the job's output. Both directions are byte streams with offsets, so a lost exchange can
be repeated, and the terminal survives a restart of the agent.

The input begins with one line of JSON, the user's environment, which thus never reaches a disk.
The job's command starts only when that line has arrived.
"""

import base64
import contextlib
import json
import os
import signal
import socket
from abc import ABC, abstractmethod
from typing import Any

from esnode.base.clock import monotonic_seconds
from esnode.jobs.supervisor.launch_file import Launch

SOCKET_FILE = "terminal.sock"
END_FILE = "terminal-end.json"
"""The reply to every exchange after the job's exit, with the output that was not yet received."""
SIGNALS = ("INT", "QUIT", "USR1", "USR2")
"""The signals that a client can send to the terminal's foreground processes."""
INPUT_BYTES_MAX = 4096
"""Per exchange. A forwarded request has room for this much in Base64."""
OUTPUT_BYTES_MAX = 64 * 1024
"""The job's writes block while this much output waits for the client."""
ENVIRONMENT_BYTES_MAX = 1024 * 1024
MESSAGE_BYTES_MAX = 128 * 1024
_LAST_OUTPUT_BYTES_MAX = 4 * OUTPUT_BYTES_MAX
_REQUEST_SECONDS = 1.0
_ABSENT_SECONDS = 2.0
"""A stopping job's output is dropped if the client has been silent for this long."""


class Relay(ABC):
    """Buffers a command's input and output, and answers exchanges in the current directory."""

    def __init__(self, timeout_seconds: float) -> None:
        self._listener = _listen()
        self._timeout_seconds = timeout_seconds
        self.has_hung_up = False
        """The client of a `job exec` has said that it exits."""
        self._contact_at = monotonic_seconds()
        self._input = bytearray()
        self._input_offset = 0
        """The number of bytes accepted so far."""
        self._output = bytearray()
        self._output_offset = 0
        """The offset of the first byte that the client has not confirmed."""
        self.environment: dict[str, str] | None = None
        """None until the client has sent it."""
        self._exit_code: int | None = None

    @property
    def is_abandoned(self) -> bool:
        """Whether the client has been silent for too long."""
        return monotonic_seconds() - self._contact_at > self._timeout_seconds

    @abstractmethod
    def readers(self, *, is_stopping: bool) -> list[int]:
        """Return the descriptors to wait on for reading."""

    @abstractmethod
    def writers(self) -> list[int]:
        """Return the descriptors to wait on for writing."""

    def serve(self, readable: list[int]) -> None:
        """Move the bytes that can be moved without waiting, and answer an exchange."""
        if self._listener.fileno() in readable:
            # A client that gets no reply repeats its exchange.
            with contextlib.suppress(OSError, ValueError, KeyError, TypeError, RecursionError):
                self._answer()
        for writer in self.writers():
            with contextlib.suppress(OSError):  # the job is not reading
                del self._input[: os.write(writer, self._input)]

    def finish(self, code: int, error: str) -> None:
        """Leave the last reply in a file, since the supervisor exits. Call once no process runs."""
        if self._exit_code is not None:
            return
        self._exit_code = code if code >= 0 else 128 - code  # as a shell reports a signal
        while self._read(_LAST_OUTPUT_BYTES_MAX):
            pass
        if error:
            self._add_error(f"esnode: cannot start {error}")
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        with contextlib.suppress(OSError):  # on a full disk, the agent still reports the exit
            with open(os.open(".terminal-end", flags, 0o600), "wb") as file:
                file.write(self._reply(_LAST_OUTPUT_BYTES_MAX + MESSAGE_BYTES_MAX))
            os.replace(".terminal-end", END_FILE)

    @abstractmethod
    def _read(self, buffered_bytes_max: int) -> bool:
        """Buffer more of the job's output; return whether there was any, and room for it."""

    @abstractmethod
    def _add_error(self, line: str) -> None:
        """Add a line of esnode's own to the output."""

    @abstractmethod
    def _control(self, request: dict[str, Any]) -> None:
        """Apply what an exchange carries beside its input."""

    def _answer(self) -> None:
        connection, _ = self._listener.accept()
        with connection:
            connection.settimeout(_REQUEST_SECONDS)
            self._apply(json.loads(connection.recv(MESSAGE_BYTES_MAX)))
            connection.send(self._reply(OUTPUT_BYTES_MAX))

    def _apply(self, request: dict[str, Any]) -> None:
        self.has_hung_up |= request["signal"] == "HUP"
        self._contact_at = monotonic_seconds()
        received = min(request["output_offset"] - self._output_offset, len(self._output))
        if received > 0:
            del self._output[:received]
            self._output_offset += received
        repeated = self._input_offset - request["input_offset"]
        room = ENVIRONMENT_BYTES_MAX if self.environment is None else INPUT_BYTES_MAX
        if repeated >= 0 and len(self._input) < room:
            data = base64.b64decode(request["input"])[repeated:]
            self._input += data
            self._input_offset += len(data)
        if self.environment is None and b"\n" in self._input:
            line, _, self._input = self._input.partition(b"\n")
            self.environment = {name: str(value) for name, value in dict(json.loads(line)).items()}
        self._control(request)

    def _reply(self, output_bytes_max: int) -> bytes:
        output = self._output[:output_bytes_max]
        reply = {
            "input_offset": self._input_offset,
            "output_offset": self._output_offset,
            "output": base64.b64encode(output).decode(),
            "exit_code": self._exit_code if len(output) == len(self._output) else None,
        }
        return json.dumps(reply).encode()


class InteractiveTerminal(Relay):
    """Holds one terminal of a job."""

    def __init__(self, launch: Launch) -> None:
        """Raises `OSError`."""
        import termios  # imported late: Windows lacks it

        # The supervisor keeps the job's end open too, so that the terminal never hangs up.
        self._master, self.job_fd = os.openpty()
        os.set_blocking(self._master, False)
        modes = termios.tcgetattr(self.job_fd)
        modes[0] |= termios.IUTF8
        termios.tcsetattr(self.job_fd, termios.TCSANOW, modes)
        os.fchmod(self.job_fd, 0o600)
        if os.geteuid() == 0:
            os.fchown(self.job_fd, launch["uid"], launch["gid"])
        assert launch["interactive"]
        super().__init__(float(launch["interactive"]["timeout_seconds"]))

    def readers(self, *, is_stopping: bool) -> list[int]:
        """Return the descriptors to poll for reading."""
        is_absent = monotonic_seconds() - self._contact_at > _ABSENT_SECONDS
        may_read = len(self._output) < OUTPUT_BYTES_MAX or (is_stopping and is_absent)
        return [self._listener.fileno(), *([self._master] if may_read else [])]

    def writers(self) -> list[int]:
        """Return the descriptors to poll for writing."""
        return [self._master] if self._input and self.environment is not None else []

    def serve(self, readable: list[int]) -> None:
        """Read the job's output, and then serve the client."""
        if self._master in readable and not self._read(OUTPUT_BYTES_MAX):
            with contextlib.suppress(OSError):  # the job must be able to exit without a client
                os.read(self._master, OUTPUT_BYTES_MAX)
        super().serve(readable)

    def _read(self, buffered_bytes_max: int) -> bool:
        try:
            data = os.read(self._master, max(0, buffered_bytes_max - len(self._output)))
        except OSError:
            return False
        self._output += data
        return bool(data)

    def _add_error(self, line: str) -> None:
        self._output += f"{line}\r\n".encode()

    def _control(self, request: dict[str, Any]) -> None:
        import termios

        # The kernel sends SIGWINCH only if the size differs.
        termios.tcsetwinsize(self._master, (request["rows"], request["columns"]))
        if request["signal"] in SIGNALS and (group := os.tcgetpgrp(self._master)) > 0:
            with contextlib.suppress(OSError):
                os.killpg(group, signal.Signals["SIG" + request["signal"]])


def _listen() -> socket.socket:
    """Only the agent's user may connect. The agent decides who the client may be."""
    for name in (SOCKET_FILE, END_FILE):
        with contextlib.suppress(FileNotFoundError):
            os.unlink(name)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(SOCKET_FILE)
    os.chmod(SOCKET_FILE, 0o600)
    listener.listen()
    listener.setblocking(False)
    return listener

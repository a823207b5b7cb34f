"""Byte streams to a relay: the pipes of `ssh` or `kubectl`, or those of the parent process.

The *relay* is a small server that runs on a node and passes requests to the agent's control socket.
With it, `--socket ssh://HOST` and `--socket kubernetes://NAMESPACE` need no open port.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import IO, Protocol

from cluster.base import system
from esnode.connection.errors import ConnectionFailed

RELAY_COMMAND = ("esnode", "cluster", "kubernetes", "relay")
"""Runs on the node. Constant, so no text from the user reaches a remote shell."""
SHARED_VARIABLE = "_ESNODE_RELAY_FD"
"""Names the two pipes on which the console shares its connection with a command."""
_EXIT_SECONDS = 1.0
_STDERR_BYTES_MAX = 8192


class Channel(Protocol):
    """A two-way stream. Its user closes `source` and `sink`."""

    source: IO[bytes]
    sink: IO[bytes]

    def show_progress(self) -> None:
        """Called repeatedly while connecting takes long."""

    def close(self) -> Exception:
        """End the stream, and return the error to raise if the relay never started."""

    def last_error(self) -> str:
        """Return the reason why the stream ended, if known."""


class ProcessChannel:
    """A program that runs the relay on another machine."""

    def __init__(
        self,
        command: Sequence[str],
        explain: Callable[[int | None, list[str]], Exception],
        *,
        may_prompt: bool,
    ) -> None:
        """`explain` gets the exit status (None after a timeout) and the lines of standard error."""
        self._explain = explain
        self._lines: list[str] = []
        self.last_output = b""
        """The last line of standard output that was no reply, such as the refusal of `nologin`."""
        self._shown_bytes = 0
        self._may_prompt = may_prompt
        # Not a pipe: a background ControlMaster would keep it open.
        self._stderr = tempfile.TemporaryFile()  # noqa: SIM115
        try:
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=self._stderr,
                start_new_session=not may_prompt,
            )
        except OSError as error:
            self._stderr.close()
            raise ConnectionFailed(
                f"cannot run {command[0]}: {error.strerror}; install it, or add it to PATH"
            ) from None
        assert self._process.stdout is not None
        assert self._process.stdin is not None
        self.source = self._process.stdout
        self.sink = self._process.stdin

    def show_progress(self) -> None:
        """Copy standard error to a terminal: a second factor prints its instructions there."""
        if self._may_prompt and sys.stderr is not None and sys.stderr.isatty():
            data = system.read_at(self._stderr.fileno(), _STDERR_BYTES_MAX, self._shown_bytes)
            self._shown_bytes += len(data)
            sys.stderr.writelines(f"{line}\n" for line in _printable_lines(data))

    def close(self) -> Exception:
        """Wait briefly for the program to exit, then end it."""
        status = self._wait()
        if status is None:
            self._process.terminate()  # lets ssh restore the terminal after a password prompt
            if self._wait() is None:
                self._process.kill()
                self._process.wait()
        with self._stderr as file:
            start = max(0, os.fstat(file.fileno()).st_size - _STDERR_BYTES_MAX)
            self._lines = _printable_lines(system.read_at(file.fileno(), _STDERR_BYTES_MAX, start))
        lines = self._lines
        if status in (0, 1) and (output := _printable_lines(self.last_output[:200])):
            # Either stream may hold only a banner, so the error quotes both.
            lines = [*lines[:-1], " / ".join((*output, *lines[-1:]))]
        return self._explain(status, lines)

    def last_error(self) -> str:
        """Return the program's last message, if it failed."""
        return self._lines[-1] if self._lines and self._process.returncode > 0 else ""

    def _wait(self) -> int | None:
        with suppress(subprocess.TimeoutExpired):
            return self._process.wait(_EXIT_SECONDS)
        return None


class SharedChannel:
    """Pipes on which the parent process serves the relay protocol."""

    def __init__(self, source: int, sink: int) -> None:
        self.source: IO[bytes] = os.fdopen(system.inherited_file(source), "rb")
        self.sink: IO[bytes] = os.fdopen(system.inherited_file(sink), "wb")

    def show_progress(self) -> None:
        """Do nothing: the parent is already connected."""

    def close(self) -> Exception:
        """Do nothing: the parent closes its pipes once `sink` is closed."""
        return ConnectionFailed("the console closed its connection")

    def last_error(self) -> str:
        """Return nothing: the parent reports its own errors."""
        return ""


def _printable_lines(data: bytes) -> list[str]:
    lines = (line.strip() for line in data.decode(errors="replace").splitlines())
    return [
        "".join(character if character.isprintable() else " " for character in line)
        for line in lines
        if line
    ]

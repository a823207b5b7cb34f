"""Runs a job's container client as the job's user, so that it has no access that the user lacks."""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import IO

import msgspec

RUN_AS_USER = Path(__file__).parents[2] / "supervisor" / "run_as_user.py"
ANSWER_SECONDS = 30.0
_EXIT_NOT_STARTED = 127
_MESSAGE_CHARACTERS_MAX = 240
_DENIALS = ("permission denied", "operation not permitted")


class EngineFailed(Exception):
    """The client gave no answer. The message says why."""

    def __init__(self, message: str, *, is_permanent: bool = False) -> None:
        super().__init__(message)
        self.is_permanent = is_permanent
        """The client is missing, or the user may not use the engine."""


class EngineClient(msgspec.Struct, frozen=True, kw_only=True):
    """How to run the client. The field names are those of the launch file."""

    argv: tuple[str, ...]
    environment: dict[str, str]
    workdir: str
    uid: int
    gid: int
    groups: tuple[int, ...]

    def run(self, *arguments: str) -> str:
        """Return the client's output. Blocks. Raises `EngineFailed`.

        The user chooses the client, so its output is limited to what fits in a pipe.
        """
        launch = msgspec.structs.replace(self, argv=(*self.argv, *arguments))
        try:
            with subprocess.Popen(
                [sys.executable, "-I", "-S", str(RUN_AS_USER)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                cwd="/",
                env={},
                start_new_session=True,
            ) as process:
                code = _wait(process, msgspec.json.encode(launch))
                output = _available(process.stdout)
                errors = _available(process.stderr)
        except OSError as error:
            raise EngineFailed(f"the client did not run: {error.strerror}") from None
        if code == 0:
            return output
        line = errors.strip().rpartition("\n")[2] or f"the client exited with code {code}"
        raise EngineFailed(
            "".join(filter(str.isprintable, line[:_MESSAGE_CHARACTERS_MAX])),
            is_permanent=code == _EXIT_NOT_STARTED
            or any(text in line.lower() for text in _DENIALS),
        )


def _wait(process: subprocess.Popen[bytes], request: bytes) -> int:
    assert process.stdin is not None
    with contextlib.suppress(BrokenPipeError), process.stdin:
        process.stdin.write(request)
    try:
        return process.wait(ANSWER_SECONDS)
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        raise EngineFailed(f"no answer within {ANSWER_SECONDS:g} s") from None


def _available(stream: IO[bytes] | None) -> str:
    """Read without waiting for a child of the client that has kept the pipe open."""
    assert stream is not None
    os.set_blocking(stream.fileno(), False)
    try:
        return os.read(stream.fileno(), 65_536).decode(errors="replace")
    except BlockingIOError:
        return ""

"""The client of `esnode job submit --interactive`: waits for the job, then relays its terminal.

`esnode.jobs.supervisor.interactive` describes an exchange. Exchanges never wait on the
agent, because requests between two nodes take turns. The client polls instead: quickly after a
key, and slowly while nothing happens.
"""

import base64
import contextlib
import json
import os
import select
import signal
import time
from collections.abc import Iterator, Mapping

from esnode.base.clock import monotonic_seconds
from esnode.base.text import duration
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_UNREACHABLE
from esnode.cli.shared.text import echo
from esnode.client import AgentRefused, AgentUnreachable
from esnode.client.routes import fetch
from esnode.jobs.process.terminal import DISCONNECTED, SILENCE_SECONDS
from esnode.jobs.supervisor.interactive import INPUT_BYTES_MAX, OUTPUT_BYTES_MAX, SIGNALS
from esnode.model.documents.jobs import JobTerminal
from esnode.model.job_states import Phase
from esnode.model.routes.jobs import JOB, JOB_TERMINAL, STOP_JOB
from esnode.sdk.base.errors import EsnodeError
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.job_search import locate_job
from esnode.views.text.jobs.queue import queue_sentences
from esnode.views.text.text import one_line

STDIN, STDOUT, _STDERR = 0, 1, 2
_PAUSE_SECONDS_MIN = 0.004
_BUSY_PAUSE_SECONDS = 0.1
_IDLE_PAUSE_SECONDS = 0.3
_RETRY_SECONDS = 0.5
_CANCEL_SECONDS = 5.0
_EXCHANGE_SECONDS = 5.0
"""An exchange is safe to repeat, so a stalled one is given up early."""
_QUIET_FAILURE_SECONDS = 3.0
_REPORT_SECONDS = 10.0
"""The least time between two lines about the wait."""
_WARNING_SECONDS = (600, 60)
"""A terminal is warned when this much of its job's time is left."""
FAILURES = (AgentUnreachable, AgentRefused, EsnodeError)


class Ended(Exception):
    """The client is to exit with this code, and to print the message if there is one."""

    def __init__(self, code: int, message: str = "") -> None:
        super().__init__(message)
        self.code = code


def attach(session: Session, job_id: str, environment: Mapping[str, str]) -> int:
    """Connect this terminal to a job that was just submitted; return the exit code."""
    with caught_signals() as signals_fd:
        client = Client(session, job_id, signals_fd)
        try:
            client.wait_for_terminal()
            with raw_input():
                client.relay(json.dumps(dict(environment)).encode() + b"\n")
        except Ended as ended:
            if str(ended):
                say(str(ended))
            return ended.code
        except OSError:  # this terminal has hung up
            client.cancel(DISCONNECTED)
    return 128 + signal.SIGHUP


class Client:
    """Exchanges with one job, on whichever node has it."""

    def __init__(self, session: Session, job_id: str, signals_fd: int) -> None:
        self._session = session
        self._job_id = job_id
        self._signals_fd = signals_fd
        self._endpoint = session.endpoint
        self._node_name = ""
        self._is_open = False
        self._input = b""
        self._input_offset = 0
        self._output_offset = 0
        self._signals: list[str] = []
        self._is_input_closed = False
        self._warnings_due = 0
        """How many of `_WARNING_SECONDS` had passed at the last exchange."""

    def wait_for_terminal(self) -> None:
        """Return once the job has its GPUs. Until then, Ctrl-C cancels it."""
        reported, report_at = "", monotonic_seconds() + 1.0
        while not (reply := self._exchange())["is_open"]:
            if (
                reply["phase"] == Phase.QUEUED
                and reply["reason"]
                and monotonic_seconds() > report_at
            ):
                report_at = monotonic_seconds() + _REPORT_SECONDS
                text = self._standing() or reply["reason"]
                if text != reported:
                    say(f"waiting: {text}{'' if reported else ' (Ctrl-C cancels the job)'}")
                reported = text
            self._pause(_RETRY_SECONDS if reply["phase"] == Phase.QUEUED else _BUSY_PAUSE_SECONDS)
        self._is_open = True
        node = self._node_name or "this node"
        say(f"job {self._job_id} runs on {node}. It ends when you exit or log out.")

    def relay(self, first_input: bytes) -> None:
        """Relay input and output until `Ended` is raised."""
        self._input = first_input
        input_at = output_at = monotonic_seconds()
        while True:
            reply = self._exchange()
            accepted = max(0, (reply["input_offset"] or 0) - self._input_offset)
            self._input = self._input[accepted:]
            self._input_offset += accepted
            repeated = max(0, self._output_offset - (reply["output_offset"] or 0))
            output = base64.b64decode(reply["output"])[repeated:]
            self._write(output)
            self._output_offset += len(output)
            self._end_if_over(reply)
            self._warn_of_limit(reply)

            now = monotonic_seconds()
            input_at = now if accepted else input_at
            output_at = now if output else output_at
            longest = _BUSY_PAUSE_SECONDS if now - output_at < 2.0 else _IDLE_PAUSE_SECONDS
            seconds = min(longest, max(_PAUSE_SECONDS_MIN, now - input_at))
            has_more = (accepted and self._input) or len(output) >= OUTPUT_BYTES_MAX // 2
            self._pause(0.0 if has_more else seconds)

    def _end_if_over(self, reply: JobTerminal) -> None:
        if reply["exit_code"] is not None:
            reason = f"the job was stopped: {reply['reason']}" if reply["is_stopped"] else ""
            raise Ended(reply["exit_code"], reason)

    def _warn_of_limit(self, reply: JobTerminal) -> None:
        left = reply.get("time_left_seconds")
        due_count = sum(left is not None and left <= seconds for seconds in _WARNING_SECONDS)
        if due_count > self._warnings_due and not reply["is_stopped"] and os.isatty(_STDERR):
            os.write(_STDERR, b"\a\r\n")  # an editor may redraw the screen at once
            say(
                f"the job stops in {duration(left)}, at its time limit. Save your work, or run "
                f"`esnode job time +1h {self._job_id[-8:]}`."
            )
        self._warnings_due = due_count

    def _lost_connection(self) -> str:
        return f"lost the connection, so job {self._job_id} is cancelled"

    def cancel(self, reason: str) -> bool:
        """Return whether the job's node has confirmed. If not, it cancels the job a bit later."""
        deadline = monotonic_seconds() + _CANCEL_SECONDS
        while monotonic_seconds() < deadline:
            body = {"purpose": "cancel", "reason": reason}
            with contextlib.suppress(*FAILURES):
                fetch(
                    self._endpoint,
                    STOP_JOB,
                    self._job_id,
                    body=body,
                    timeout_seconds=_CANCEL_SECONDS,
                )
                return True
            with contextlib.suppress(*FAILURES):
                if self._locate() == Phase.ENDED:
                    return True
            time.sleep(_RETRY_SECONDS)
        return False

    def _standing(self) -> str:
        """Return the job's position and expected start; empty if they are unknown."""
        try:
            return " ".join(queue_sentences(fetch(self._endpoint, JOB, self._job_id)))
        except FAILURES:
            return ""

    def _exchange(self) -> JobTerminal:
        """Make one exchange. Follows a waiting job to its node, and outlasts an agent's restart."""
        began = monotonic_seconds()
        is_reported = False
        while True:
            try:
                reply = fetch(
                    self._endpoint,
                    JOB_TERMINAL,
                    self._job_id,
                    body=self._request(),
                    timeout_seconds=_EXCHANGE_SECONDS,
                )
                if reply["phase"] == Phase.ENDED and not reply["is_open"]:
                    raise Ended(EXIT_DEGRADED, f"the job has ended: {reply['reason']}")
                if reply["phase"] != Phase.GONE:
                    return reply
                problem = "the node to which the job was sent does not answer"
                if self._locate() != Phase.GONE:
                    continue
            except FAILURES as error:
                problem = str(error)
            silent_seconds = monotonic_seconds() - began
            if silent_seconds > SILENCE_SECONDS:
                raise Ended(EXIT_UNREACHABLE, f"{self._lost_connection()}: {problem}")
            if silent_seconds > _QUIET_FAILURE_SECONDS and not is_reported:
                is_reported = True
                say(f"no connection to the job; trying again for up to {SILENCE_SECONDS:g} s")
            self._pause(_RETRY_SECONDS)

    def _request(self) -> dict[str, object]:
        size = self._size()
        return {
            "input_offset": self._input_offset,
            "input": base64.b64encode(self._input[:INPUT_BYTES_MAX]).decode(),
            "output_offset": self._output_offset,
            "rows": size.lines,
            "columns": size.columns,
            "signal": self._signals.pop(0) if self._signals else "",  # at most once
        }

    def _size(self) -> os.terminal_size:
        return os.get_terminal_size(STDIN)

    def _locate(self) -> str:
        """Address the node that has the job now; return the job's phase there."""
        owner = locate_job(self._session, self._job_id).owner
        self._endpoint, self._node_name = owner.endpoint, owner.name
        return owner.record["phase"]

    def _write(self, output: bytes) -> None:
        """Write the job's output unchanged. It is the user's own, and needs its escape codes."""
        write_all(STDOUT, output)

    def _pause(self, seconds: float) -> None:
        """Wait, but not beyond a key or a signal."""
        wants_input = (
            self._is_open and not self._is_input_closed and len(self._input) < INPUT_BYTES_MAX
        )
        sources = [self._signals_fd, *([STDIN] if wants_input else [])]
        ready, _, _ = select.select(sources, [], [], seconds)
        if self._signals_fd in ready:
            for number in os.read(self._signals_fd, 256):
                self._handle_signal(signal.Signals(number))
        if STDIN in ready:
            data = os.read(STDIN, INPUT_BYTES_MAX)
            if not data:
                self._end_input()
            self._input += data

    def _end_input(self) -> None:
        self._handle_signal(signal.SIGHUP)  # in raw mode, only a hangup ends the input

    def _handle_signal(self, number: signal.Signals) -> None:
        name = number.name.removeprefix("SIG")
        if number == signal.SIGWINCH:
            return  # every exchange carries the size
        if self._is_open and name in SIGNALS:
            self._signals.append(name)
            return
        is_hangup = number == signal.SIGHUP
        is_confirmed = self.cancel(DISCONNECTED if is_hangup else f"its client got SIG{name}")
        if self._is_open and is_confirmed and not is_hangup:
            return  # the job gets its stop signal, and its exit ends the client
        outcome = "is cancelled" if is_confirmed else f"ends within {SILENCE_SECONDS:g} s"
        raise Ended(128 + number, f"job {self._job_id} {outcome}")


def write_all(stream: int, data: bytes) -> None:
    """Write all of the data, also to a non-blocking descriptor."""
    while data:
        try:
            data = data[os.write(stream, data) :]
        except BlockingIOError:
            select.select([], [stream], [])


def say(line: str) -> None:
    """Print a line of esnode's own between the job's output."""
    with contextlib.suppress(OSError):  # the terminal may have hung up
        echo(f"esnode: {one_line(line)}", err=True)
        if os.isatty(STDIN):
            os.write(STDIN, b"\r")  # in raw mode, a line feed stays in its column


@contextlib.contextmanager
def caught_signals() -> Iterator[int]:
    """Yield a pipe that receives the number of each signal."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    numbers = [signal.Signals[f"SIG{name}"] for name in (*SIGNALS, "TERM", "HUP", "WINCH")]
    earlier_fd = signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    earlier = {number: signal.signal(number, lambda *_: None) for number in numbers}
    try:
        yield reader
    finally:
        for number, handler in earlier.items():
            signal.signal(number, handler)
        signal.set_wakeup_fd(earlier_fd)
        os.close(reader)
        os.close(writer)


@contextlib.contextmanager
def raw_input() -> Iterator[None]:
    """Pass every key on, including Ctrl-C and Ctrl-Z, for the job's terminal to interpret."""
    import termios  # imported late: Windows lacks it
    import tty

    try:
        modes = termios.tcgetattr(STDIN)
        tty.setraw(STDIN, termios.TCSANOW)  # keeps what was typed during the wait
    except termios.error as error:
        raise OSError(*error.args) from None
    try:
        yield
    finally:
        with contextlib.suppress(termios.error):
            termios.tcsetattr(STDIN, termios.TCSADRAIN, modes)

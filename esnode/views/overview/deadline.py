"""Runs blocking probes and programs under a deadline.

Terms:

- A *probe* is one read of the machine that may block, such as a run of `nvidia-smi`.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import cache
from typing import Any

from esnode.base.clock import monotonic_seconds
from esnode.drivers.ipmi import ProcessRunner, ProcessUnavailable
from esnode.views.overview.model import Level, Note
from esnode.views.text.cluster_text import cut

PROBE_SECONDS = 2.0
OUTPUT_BYTES_MAX = 4 << 20


class ProbeFailed(Exception):
    """A probe has no result."""

    def __init__(self, text: str, level: Level = "warning") -> None:
        super().__init__(text)
        self.note = Note(cut(text, 200), level=level)


class Probes:
    """Runs probes in daemon threads. A probe that still hangs is not started a second time."""

    def __init__(self) -> None:
        self._running: dict[str, Future[Any]] = {}
        self._deadline = 0.0

    def begin_round(self) -> None:
        """Set the deadline for all probes of one overview, with time to kill a hung program."""
        self._deadline = monotonic_seconds() + PROBE_SECONDS + 0.2
        self._running = {name: call for name, call in self._running.items() if not call.done()}

    def start[T](self, name: str, probe: Callable[[], T]) -> Callable[[], T]:
        """Start a probe. The returned function waits for the result, or raises `ProbeFailed`."""
        if name not in self._running:
            self._running[name] = in_thread(probe)
        future: Future[T] = self._running[name]

        def result() -> T:
            try:
                return future.result(max(0.0, self._deadline - monotonic_seconds()))
            except ProbeFailed:
                raise
            except TimeoutError:
                raise ProbeFailed(f"{name}: no answer in {PROBE_SECONDS:g} s") from None
            except PermissionError as error:
                raise ProbeFailed(
                    f"{error.filename or name}: permission denied; use sudo"
                ) from None
            except Exception as error:  # one broken source must not hide the others
                raise ProbeFailed(f"{name}: {error}") from error

        return result


def in_thread[T](call: Callable[[], T]) -> Future[T]:
    """Run a call in a daemon thread. Unlike an executor's threads, it cannot delay the exit."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(call())
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


@cache
def _runner(command: tuple[str, ...]) -> ProcessRunner:
    """One runner per command, which refuses to start it again beside an unkillable copy."""
    return ProcessRunner(max_output_bytes=OUTPUT_BYTES_MAX)


def run_tool(*command: str, failure: Level = "warning") -> tuple[str, str]:
    """Return a program's stdout and stderr. `failure` is the level of a non-zero exit."""
    tool = command[0]
    try:
        outcome = _runner(command)(command, PROBE_SECONDS)
    except ProcessUnavailable as error:
        if error.is_absent:
            raise ProbeFailed(f"{tool}: not installed", "info") from None
        raise ProbeFailed(str(error)) from None
    if outcome.is_overdue:
        raise ProbeFailed(f"{tool}: no answer in {PROBE_SECONDS:g} s")
    if outcome.is_cut:
        raise ProbeFailed(f"{tool}: more than {OUTPUT_BYTES_MAX >> 20} MiB of output")
    if outcome.exit_status:
        reason = (outcome.errors or outcome.output).strip().partition("\n")[0]
        raise ProbeFailed(f"{tool}: {reason or f'exit status {outcome.exit_status}'}", failure)
    return outcome.output, outcome.errors

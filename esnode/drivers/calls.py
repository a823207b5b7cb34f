"""Concurrent device calls with a deadline, so that a hung device cannot block the others.

A kernel call cannot be cancelled: its thread is abandoned, and the device gets no further call
until it returns. Unlike `esnode.telemetry.worker`, this needs no event loop, because the setter may
run in a separate process.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial

from esnode.base.clock import monotonic_seconds

_StartThread = Callable[[Callable[[], None]], None]

# How long `QuickReads` may share one thread before the remaining calls get their own.
_HANDOFF_SECONDS = 0.01


class DeviceCallTimeout(Exception):
    """A device call has not returned; its effect is unknown."""


class QuickReads[Answer](dict[str, Callable[[], Answer]]):
    """Frequent calls that usually cost less than a thread, and therefore share one.

    Those that have not begun after `_HANDOFF_SECONDS` get their own.
    """


class _Call[Answer]:
    """A call whose outcome is available once `done` is set."""

    def __init__(self, function: Callable[[], Answer]) -> None:
        self._function = function
        self.done = threading.Event()
        self._outcomes: list[Answer | Exception] = []

    @property
    def outcome(self) -> Answer | Exception:
        return self._outcomes[0]

    def run(self) -> None:
        try:
            self._outcomes.append(self._function())
        except Exception as error:  # returned to the caller, unless the call was abandoned
            self._outcomes.append(error)
        self.done.set()


def _start_new_thread(function: Callable[[], None]) -> None:
    threading.Thread(target=function, daemon=True).start()


class DeviceCalls:
    """Runs at most one call per device at a time. Thread-safe."""

    def __init__(
        self, deadline_seconds: float, start_thread: _StartThread = _start_new_thread
    ) -> None:
        """`start_thread` must run a function at once, in a daemon thread."""
        self._start_thread = start_thread
        self._deadline_seconds = deadline_seconds
        self._lock = threading.Lock()
        self._in_flight: dict[str, threading.Event] = {}

    def run[Answer](
        self, calls: Mapping[str, Callable[[], Answer]]
    ) -> dict[str, Answer | Exception]:
        """Run the calls and return each result or exception (`DeviceCallTimeout` if late)."""
        end = monotonic_seconds() + self._deadline_seconds
        started: dict[str, _Call[Answer]] = {}
        with self._lock:
            for name, function in calls.items():
                earlier = self._in_flight.get(name)
                if earlier is None or earlier.is_set():
                    started[name] = _Call(function)
                    self._in_flight[name] = started[name].done
        waiting = deque(started.values())
        if isinstance(calls, QuickReads):
            shared = _Call(partial(_run_in_sequence, waiting))
            _start(shared, self._start_thread)
            shared.done.wait(_HANDOFF_SECONDS)
        for call in _take(waiting):
            _start(call, self._start_thread)
        outcomes: dict[str, Answer | Exception] = {}
        for name in calls:
            if name not in started:
                outcomes[name] = DeviceCallTimeout(f"{name}: an earlier call has not returned")
            elif started[name].done.wait(max(0.0, end - monotonic_seconds())):
                outcomes[name] = started[name].outcome
            else:
                waited = f"timed out after {self._deadline_seconds:g} s"
                outcomes[name] = DeviceCallTimeout(f"{name}: {waited}")
        return outcomes


def _run_in_sequence[Answer](waiting: deque[_Call[Answer]]) -> None:
    for call in _take(waiting):
        call.run()


def _take[Answer](waiting: deque[_Call[Answer]]) -> Iterator[_Call[Answer]]:
    """Remove and yield calls; each goes to exactly one thread."""
    with suppress(IndexError):
        while True:
            yield waiting.popleft()


def _start[Answer](call: _Call[Answer], start_thread: _StartThread) -> None:
    try:
        start_thread(call.run)
    except RuntimeError:
        # Out of threads: run inline so that limits can still be lowered.
        call.run()

"""Concurrent device calls with a deadline, so that a hung device cannot block the others.

A kernel call cannot be cancelled: its thread is abandoned, and the device gets no further call
until it returns. Unlike `esnode.telemetry.worker`, this needs no event loop, because the setter may
run in a separate process.
"""

import threading
from collections.abc import Callable, Mapping
from typing import Generic, TypeVar

from esnode.runtime.clock import monotonic_seconds

_Answer = TypeVar("_Answer")


class DeviceCallTimeout(Exception):
    """A device call has not returned; its effect is unknown."""


class _Call(Generic[_Answer]):
    """A call whose outcome is available once `done` is set."""

    def __init__(self, function: Callable[[], _Answer]) -> None:
        self._function = function
        self.done = threading.Event()
        self._outcomes: list[_Answer | Exception] = []

    @property
    def outcome(self) -> _Answer | Exception:
        return self._outcomes[0]

    def run(self) -> None:
        try:
            self._outcomes.append(self._function())
        except Exception as error:  # returned to the caller, unless the call was abandoned
            self._outcomes.append(error)
        self.done.set()


class DeviceCalls:
    """Runs at most one call per device at a time. Thread-safe."""

    def __init__(self, deadline_seconds: float) -> None:
        self._deadline_seconds = deadline_seconds
        self._gate = threading.Lock()
        self._under_way: dict[str, threading.Event] = {}

    def run(self, calls: Mapping[str, Callable[[], _Answer]]) -> dict[str, _Answer | Exception]:
        """Run the calls and return each result or exception (`DeviceCallTimeout` if late)."""
        end = monotonic_seconds() + self._deadline_seconds
        started: dict[str, _Call[_Answer]] = {}
        with self._gate:
            for name, function in calls.items():
                earlier = self._under_way.get(name)
                if earlier is None or earlier.is_set():
                    started[name] = _Call(function)
                    self._under_way[name] = started[name].done
        for call in started.values():
            _start(call)
        outcomes: dict[str, _Answer | Exception] = {}
        for name in calls:
            if name not in started:
                outcomes[name] = DeviceCallTimeout(f"{name}: an earlier call has not returned")
            elif started[name].done.wait(max(0.0, end - monotonic_seconds())):
                outcomes[name] = started[name].outcome
            else:
                waited = f"timed out after {self._deadline_seconds:g} s"
                outcomes[name] = DeviceCallTimeout(f"{name}: {waited}")
        return outcomes


def _start(call: _Call[_Answer]) -> None:
    try:
        threading.Thread(target=call.run, daemon=True).start()
    except RuntimeError:
        # Out of threads: run inline so that limits can still be lowered.
        call.run()

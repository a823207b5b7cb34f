"""Puts a whole process on a virtual clock, including its worker threads. Not reversible.

One thread runs at a time, and the clock advances only while all of them wait. Measured durations
therefore consist of sleeps and timeouts, and do not depend on the machine's speed.
"""

import threading
import time

import outcome
import trio
import trio.testing

_EVENT_POLL_SECONDS = 0.05
_REAL_SECONDS_MAX = 60


class VirtualTime:
    """A virtual clock that replaces `time.sleep`, `time.monotonic` and trio's worker threads.

    Pass its attribute `clock` to `trio.run`.
    """

    def __init__(self) -> None:
        self.clock = trio.testing.MockClock(autojump_threshold=0)
        self.clock.jump(1000)
        self._worker = threading.local()
        self._yielded = threading.Semaphore(0)
        self._sleeper: tuple[float, threading.Semaphore] | None = None
        real_wait = threading.Event.wait

        def wait(event: threading.Event, timeout: float | None = None) -> bool:
            if not hasattr(self._worker, "gate"):
                return real_wait(event, timeout)
            end = self.clock.current_time() + (float("inf") if timeout is None else timeout)
            while not event.is_set() and self.clock.current_time() < end:
                self._sleep(_EVENT_POLL_SECONDS)
            return event.is_set()

        time.sleep, threading.Event.wait = self._sleep, wait
        time.monotonic = self.clock.current_time  # noqa: TID251
        trio.lowlevel.start_thread_soon = trio._threads.start_thread_soon = self._start_thread

    def _sleep(self, seconds: float) -> None:
        if gate := getattr(self._worker, "gate", None):
            self._sleeper = seconds, gate
            self._yielded.release()
            gate.acquire()
        else:
            self.clock.jump(seconds)

    def _start_thread(self, function, deliver, name=None) -> None:
        def work() -> None:
            self._worker.gate = threading.Semaphore(0)
            deliver(outcome.capture(function))
            self._yielded.release()

        threading.Thread(target=work, daemon=True).start()
        self._wait_for_worker()

    def _wait_for_worker(self) -> None:
        assert self._yielded.acquire(timeout=_REAL_SECONDS_MAX), "a thread blocks in real time"
        sleeper, self._sleeper = self._sleeper, None
        if sleeper is not None:
            trio.lowlevel.spawn_system_task(self._wake, *sleeper)

    async def _wake(self, seconds: float, gate: threading.Semaphore) -> None:
        await trio.sleep(seconds)
        gate.release()
        self._wait_for_worker()

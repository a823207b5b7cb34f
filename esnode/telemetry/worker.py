"""Run blocking collector calls, with at most one in flight per source.

A hung call cannot be cancelled, so its thread is abandoned and the source is `stalled` until it
returns. Late results are served with their true age.

A thread per call would cost more than most reads (0.1 ms for a /proc file), so one thread runs a
round's calls in sequence. If a call exceeds `HANDOFF_SECONDS`, a new thread runs the rest.

A *source* is one thing that is polled: a collector, or one of its targets, such as a GPU or a
mount. A *round* is the set of calls that are due at the same time.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

import structlog
import trio

from cluster.base.structs import dataclass, replace
from esnode.model.readings.sample import Sample, SourceStatus
from esnode.telemetry.collectors.base import CollectFailed, CollectUnavailable

log = structlog.get_logger("esnode.collect")

HANDOFF_SECONDS = 0.02
"""Twenty times a typical read, yet a negligible delay for other sources."""

QUICK_SECONDS = 0.002
"""Twenty times the cost of dispatching a call to its own thread."""

Clock = Callable[[], float]


@dataclass(frozen=True, slots=True, kw_only=True)
class PollTiming:
    """A source's polling interval, deadline and staleness limit."""

    interval_seconds: float
    deadline_seconds: float
    stale_after_seconds: float


class Call:
    """One blocking call; written by its thread, read by the event loop once `is_done`."""

    def __init__(self, read: Callable[[], object], clock: Clock) -> None:
        self._read = read
        self._clock = clock
        self.started_at_seconds: float | None = None
        self.ended_at_seconds: float | None = None
        self.is_done = False
        self.is_dropped = False
        """Cancelled before it started."""
        self.value: object = None
        self.error: Exception | None = None

    def run(self) -> None:
        """Run the call and store its result or exception."""
        self.started_at_seconds = self._clock()
        try:
            self.value = self._read()
        except Exception as error:  # isolate collector failures
            self.error = error
        self.ended_at_seconds = self._clock()
        self.is_done = True


class Worker:
    """Tracks a source's in-flight call, latest sample and status. Never blocks."""

    def __init__(self, collector: str, target: str, *, clock: Clock) -> None:
        self.status = SourceStatus(collector=collector, target=target)
        self.sample: Sample[Any] | None = None
        self._clock = clock
        self._call: Call | None = None
        self._timing: PollTiming | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether a call is in flight."""
        return self._call is not None and not (self._call.is_done or self._call.is_dropped)

    @property
    def was_quick(self) -> bool:
        """Whether the last call succeeded within `QUICK_SECONDS`."""
        seconds = self.status.duration_seconds
        return self.status.state == "ok" and seconds is not None and seconds < QUICK_SECONDS

    def begin(self, read: Callable[[], object], timing: PollTiming) -> Call | None:
        """Create the next call; ``None`` while the previous one is in flight."""
        self._timing = timing
        self.harvest(self._clock())
        if self._call is not None:
            return None
        if self.status.interval_seconds != timing.interval_seconds:
            self.status = replace(self.status, interval_seconds=timing.interval_seconds)
        self._call = Call(read, self._clock)
        return self._call

    def harvest(self, now: float) -> None:
        """Collect a finished call's result, or mark the source stalled after its deadline."""
        call = self._call
        timing = self._timing
        if call is None or timing is None:
            return
        if call.is_done:
            self._call = None
            self._finish(call, timing)
        elif call.is_dropped:
            self._call = None
        elif (
            call.started_at_seconds is not None
            and self.status.stalled_since_seconds is None
            and now - call.started_at_seconds >= timing.deadline_seconds
        ):
            self.status = replace(
                self.status,
                state="stalled",
                reason=f"no response within {timing.deadline_seconds:g} s; the read is still "
                "pending",
                stalled_since_seconds=call.started_at_seconds,
                last_error_at_seconds=call.started_at_seconds,
                stalls_total=self.status.stalls_total + 1,
            )

    def _finish(self, call: Call, timing: PollTiming) -> None:
        started_at = call.started_at_seconds or 0.0
        ended = call.ended_at_seconds or 0.0
        changes: dict[str, Any] = {
            "stalled_since_seconds": None,
            "duration_seconds": ended - started_at,
        }
        if call.error is not None:
            changes |= self._failure(call.error, started_at)
        else:
            self.sample = Sample(
                value=call.value,
                taken_at_seconds=started_at,
                stale_after_seconds=timing.stale_after_seconds,
            )
            changes |= {"last_success_at_seconds": started_at, "state": "ok", "reason": ""}
        self.status = replace(self.status, **changes)

    def _failure(self, error: Exception, started_at: float) -> dict[str, Any]:
        # A source that worked before counts as failed, not unavailable.
        if isinstance(error, CollectUnavailable) and self.status.last_success_at_seconds is None:
            return {"state": "unavailable", "reason": str(error)}
        failed: dict[str, Any] = {
            "state": "failed",
            "reason": str(error),
            "errors_total": self.status.errors_total + 1,
            "last_error_at_seconds": started_at,
        }
        if isinstance(error, CollectFailed):
            return failed
        # A collector bug: log the traceback once per transition to failed.
        if self.status.state != "failed":
            log.error("collector_bug", source=self.status.name, exc_info=error)
        return failed | {"reason": f"bug in the collector: {type(error).__name__}: {error}"}


class WorkerPool:
    """Runs calls on a shared thread, adding a thread for each call that hangs."""

    def __init__(self, *, patience_seconds: float = HANDOFF_SECONDS) -> None:
        self._handoff_seconds = patience_seconds

    def start(self, call: Call) -> None:
        """Start a slow call in its own thread."""
        trio.lowlevel.start_thread_soon(call.run, _ignore)

    async def run(self, calls: Iterable[Call]) -> None:
        """Run the calls in sequence; return once each has finished or been abandoned."""
        waiting = deque(calls)
        try:
            while waiting:
                runner = _QueueRunner(waiting)
                trio.lowlevel.start_thread_soon(runner.work, _ignore)
                await runner.wait(self._handoff_seconds)
        finally:
            while waiting:  # only when cancelled
                _drop_next(waiting)


class InlineWorkerPool(WorkerPool):
    """Runs calls synchronously, because threads appear to hang under a virtual clock."""

    def start(self, call: Call) -> None:
        """Run the call synchronously."""
        call.run()

    async def run(self, calls: Iterable[Call]) -> None:
        """Run the calls synchronously."""
        for call in calls:
            call.run()
        await trio.lowlevel.checkpoint()


class _QueueRunner:
    """One thread's pass over the call queue."""

    def __init__(self, waiting: deque[Call]) -> None:
        self._waiting = waiting
        self._current: Call | None = None
        self._is_finished = False
        self._is_replaced = False

    def work(self) -> None:
        """Run queued calls until none remain or another thread takes over."""
        while not self._is_replaced:
            try:
                self._current = self._waiting.popleft()
            except IndexError:
                break
            self._current.run()
        self._is_finished = True

    async def wait(self, patience_seconds: float) -> None:
        """Wait until the queue is drained or one call exceeds `patience_seconds`."""
        while not self._is_finished:
            before = self._current
            await trio.sleep(patience_seconds)
            if before is not None and self._current is before and not before.is_done:
                self._is_replaced = True
                return


def _drop_next(waiting: deque[Call]) -> None:
    try:
        waiting.popleft().is_dropped = True
    except IndexError:  # a thread took it
        return


def _ignore(outcome: object) -> None:
    """Discard the thread's outcome; `Call` stores the result."""

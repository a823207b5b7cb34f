"""Fake collectors that succeed, fail, hang and recover on a test's command."""

import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

import trio

from esnode.telemetry.collectors.base import Discovery
from esnode.telemetry.scheduler import CollectionPlan, CollectorScheduler, ScheduledCollector
from esnode.telemetry.worker import InlineWorkerPool


@dataclass
class Single:
    """A fake collector that reads a single source. Each read calls the function `answer`."""

    name: str
    answer: Callable[[], object] = lambda: "value"
    reads: list[float] = field(default_factory=list)
    """The time of each read, by the event loop's clock."""

    def read(self) -> object:
        self.reads.append(now())
        return self.answer()


@dataclass
class Fan:
    """A fake collector that reads several targets, which a test can add and remove."""

    name: str
    targets: dict[str, Callable[[], object]]
    reads: list[str] = field(default_factory=list)
    look: Callable[[], None] = lambda: None
    """Called at each discovery. It may raise an exception or hang."""

    def discover(self) -> Discovery[object, str]:
        self.look()
        return Discovery(part="inventory", targets={name: name for name in self.targets})

    def read(self, target: str) -> object:
        self.reads.append(target)
        return self.targets[target]()


class Hang:
    """A call that blocks until it is released. Use it as a context manager, so that threads end."""

    def __init__(self, value: object = "late") -> None:
        self._value = value
        self._gate = threading.Event()
        self.calls = 0
        self.running = 0

    def __call__(self) -> object:
        self.calls += 1
        self.running += 1
        try:
            assert self._gate.wait(20), "the test never let this call go"
        finally:
            self.running -= 1
        return self._value

    def release(self) -> None:
        self._gate.set()

    def __enter__(self) -> Hang:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


def now() -> float:
    """Return the event loop's time, or 0 in a worker thread."""
    try:
        return trio.current_time()
    except RuntimeError:
        return 0.0


def plan_of(
    *collectors: object,
    interval: float = 5.0,
    deadline: float = 2.0,
    intervals: Mapping[str, float] | None = None,
) -> CollectionPlan:
    return CollectionPlan(
        collectors=tuple(
            ScheduledCollector(
                collector=one,  # type: ignore[arg-type]
                interval_seconds=(intervals or {}).get(one.name, interval),  # type: ignore[attr-defined]
                deadline_seconds=deadline,
            )
            for one in collectors
        ),
        disabled=("app",),
    )


def virtual() -> CollectorScheduler:
    """Return a scheduler that runs collectors without threads, on the event loop's clock."""
    return CollectorScheduler(clock=trio.current_time, crew=InlineWorkerPool())


async def collect_for(collection: CollectorScheduler, plan: CollectionPlan, seconds: float) -> None:
    """Run a collection plan for `seconds`."""
    with trio.move_on_after(seconds):
        await collection.run(plan)

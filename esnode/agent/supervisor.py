"""Decides what happens when a controller raises an exception.

A critical controller ends the agent, and the service manager restarts the process; caps stay in
force and jobs keep running. An advisory controller is restarted with backoff and reported as
failing, while all others continue.

A *controller* is one of the agent's long-running tasks. It is either *critical* (power, jobs,
cluster membership and the like) or *advisory*.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager, nullcontext

import structlog
import trio

from cluster.base.structs import dataclass
from cluster.status.conditions import Condition, ConditionKind
from esnode.agent.controller import Controller
from esnode.model.readings.snapshot import Snapshot

log = structlog.get_logger("esnode")

_BACKOFF_SECONDS_MIN = 1.0
_BACKOFF_SECONDS_MAX = 60.0
_RECOVERY_SECONDS = 30.0
"""A controller has recovered once it has run this long after its backoff without an exception."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Failure:
    error_type: type[Exception]
    message: str
    backoff_seconds: float
    recovered_at_seconds: float


class Supervisor:
    """Runs the controllers of one agent and records their failures."""

    def __init__(
        self,
        clock: Callable[[], float],
        cleanup: Callable[[], AbstractAsyncContextManager[None]] = nullcontext,
    ) -> None:
        """`cleanup` encloses each run of an advisory controller."""
        self._clock = clock
        self._cleanup = cleanup
        self._failures: dict[str, _Failure] = {}
        self.failures_total: Counter[str] = Counter()
        """Exceptions by controller; has a key for every advisory controller."""

    async def start(self, nursery: trio.Nursery, name: str, controller: Controller) -> None:
        """Start a controller; return once it has started or, if it is advisory, failed."""
        if controller.is_advisory:
            await nursery.start(self._run_with_restarts, name, controller)
        else:
            await controller.start(nursery)

    def observe(self, name: str, controller: Controller, snapshot: Snapshot) -> None:
        """Pass a snapshot to a controller, even if the controller is failing."""
        with self.guard(name) if controller.is_advisory else nullcontext():
            controller.observe(snapshot)

    @contextmanager
    def guard(self, name: str) -> Iterator[None]:
        """Suppress an exception, and record it as a failure of this advisory controller."""
        self.failures_total.setdefault(name, 0)
        try:
            yield
        except Exception as error:
            self._record(name, error)

    def failing(self) -> dict[str, str]:
        """Return the last error of each controller that has not recovered."""
        now = self._clock()
        return {
            name: failure.message
            for name, failure in self._failures.items()
            if now < failure.recovered_at_seconds
        }

    def conditions(self) -> Iterator[Condition]:
        """Yield a warning for each failing controller."""
        for name, message in self.failing().items():
            text = (
                f"The {name} controller is failing ({message}) and is being retried. Power capping "
                "continues. See controller_failed in the agent's log, and report this as a bug."
            )
            yield Condition.of(ConditionKind.CONTROLLER_FAILING, text, name)

    async def _run_with_restarts(
        self, name: str, controller: Controller, task_status: trio.TaskStatus[None]
    ) -> None:
        while True:
            with self.guard(name):
                async with self._cleanup(), trio.open_nursery() as nursery:
                    await controller.start(nursery)
                    task_status.started()
                    task_status = trio.TASK_STATUS_IGNORED
                return
            # The controller has failed. If it never started, the agent's start goes on without it.
            task_status.started()
            task_status = trio.TASK_STATUS_IGNORED
            await trio.sleep(self._failures[name].backoff_seconds)

    def _record(self, name: str, error: Exception) -> None:
        cause = error
        while isinstance(cause, ExceptionGroup):
            cause = cause.exceptions[0]
        last = self._failures[name] if name in self.failing() else None
        if last is None or last.error_type is not type(cause):  # not one traceback per tick
            log.error("controller_failed", controller=name, exc_info=error)
        backoff = _BACKOFF_SECONDS_MIN
        if last is not None:
            backoff = min(2 * last.backoff_seconds, _BACKOFF_SECONDS_MAX)
        self.failures_total[name] += 1
        self._failures[name] = _Failure(
            error_type=type(cause),
            message=" ".join(f"{type(cause).__name__}: {cause}".split())[:200],
            backoff_seconds=backoff,
            recovered_at_seconds=self._clock() + backoff + _RECOVERY_SECONDS,
        )

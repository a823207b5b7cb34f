"""The interface through which the agent runs its controllers."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Any

import trio

from cluster.status.conditions import Condition
from esnode.model.readings.snapshot import Snapshot


@dataclass(frozen=True, slots=True, kw_only=True)
class Controller:
    """A control loop. To add one, list it in `assembly/controllers.py`."""

    run: Callable[..., Awaitable[None]]
    """Runs until cancelled."""
    observe: Callable[[Snapshot], None] = lambda snapshot: None
    """Receives each snapshot. Must not block, and may be called before `run`."""
    status: Callable[[], Any] = lambda: None
    """Returns the controller's figures for `/metrics`, during a scrape."""
    conditions: Callable[[], Iterable[Condition]] = tuple
    """Returns the node conditions that the controller reports, on each tick."""
    problem: Callable[[], str] = str
    """Returns why the controller cannot do its job, with the remedy; empty if it can, or starts."""
    reports_started: bool = False
    """`run` takes trio's `task_status`, and later controllers wait for it."""
    is_advisory: bool = False
    """A failure restarts `run` instead of ending the agent; see `esnode.agent.supervisor`."""

    async def start(self, nursery: trio.Nursery) -> None:
        """Start the control loop."""
        if self.reports_started:
            await nursery.start(self.run)
        else:
            nursery.start_soon(self.run)

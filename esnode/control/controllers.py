"""Starts and runs the local controllers."""

import trio

from esnode.control.capabilities import CapabilityProber
from esnode.control.cooling.controller import CoolingController
from esnode.control.executor import ActionExecutor
from esnode.control.priority_throttling import PriorityThrottler


class LocalControllers:
    """Runs the action executor, cooling, priority throttling and capability probes."""

    def __init__(
        self,
        executor: ActionExecutor,
        cooling: CoolingController,
        throttler: PriorityThrottler,
        prober: CapabilityProber,
    ) -> None:
        self._executor = executor
        self.cooling = cooling
        self.throttler = throttler
        self.prober = prober
        executor.status_sections |= {
            "held_limits": cooling.describe,
            "abilities": prober.describe,
            "gpu_indices": cooling.gpu_indices,
        }

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run all four without supervision. The agent starts each one separately."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self._executor.run)  # installs the SIGUSR2 handler
            await nursery.start(self.cooling.run)
            nursery.start_soon(self.throttler.run)
            nursery.start_soon(self.prober.run)
            task_status.started()

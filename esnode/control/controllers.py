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
        acting: ActionExecutor,
        cooling: CoolingController,
        sharing: PriorityThrottler,
        abilities: CapabilityProber,
    ) -> None:
        self._acting, self._cooling, self._sharing = acting, cooling, sharing
        self._abilities = abilities
        self.thermal_limits = cooling.limits
        acting.more |= {
            "held_limits": cooling.describe,
            "abilities": abilities.describe,
            "gpu_indices": cooling.gpu_indices,
        }

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Restore persisted state, then run until cancelled."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self._acting.run)  # installs the SIGUSR2 handler
            await nursery.start(self._cooling.run)
            nursery.start_soon(self._sharing.run)
            nursery.start_soon(self._abilities.run)
            task_status.started()

"""Gathers the inputs of usage accounting from the agent's other controllers.

The usage meter does no I/O, so this module hands it the workloads, prices and power limits. The
usage report also compares the work done with a baseline, the *static cap*: the power cap that this
node would have if its budget were split equally. Under that split, each node gets its *floor* (the
power that is always reserved for the node) and an equal part of the remaining watts.
"""

import math
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import trio

from cluster.base.ids import NodeId
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.limit_schedule import RackLimit, levels
from esnode.base.clock import unix_seconds
from esnode.config import Config
from esnode.control.policy.service import PolicyService
from esnode.insights.accounting.meter import MeterContext
from esnode.insights.accounting.usage import RATE_SETTINGS, Rates
from esnode.jobs.inventory.workloads import Workload
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.placement.learned_curves import LearnedCurves
from esnode.model.readings.snapshot import Snapshot
from esnode.power.node.controller import PowerController
from esnode.power.node.dependencies import NoPowerHardware

if TYPE_CHECKING:
    from esnode.control.schedulers.service import SchedulerService

_SETTLE_SECONDS = 2.0
_START_SECONDS = 10.0
_STATIC_REFRESH_SECONDS = 5.0


class UsageSources:
    """The parts of the agent that accounting reads."""

    def __init__(
        self,
        config: Callable[[], Config],
        *,
        jobs: WorkloadManager,
        power: PowerController,
        policies: PolicyService,
        curves: LearnedCurves,
        scheduler: SchedulerService | None,
    ) -> None:
        self._config = config
        self._jobs = jobs
        self._power = power
        self._policies = policies
        self._curves = curves
        self._scheduler = scheduler
        self._static_cap_position: float | None = None
        self._static_updated_at = -math.inf

    async def wait_until_ready(self) -> None:
        """Wait for the job journal and the collectors, or running jobs would seem to have ended."""
        await trio.sleep(_SETTLE_SECONDS)
        with trio.move_on_after(_START_SECONDS):
            await self._jobs.started.wait()

    def boot_id(self) -> str:
        """Return the ID of the current boot."""
        return self._power.read_boot_id()

    def rates(self) -> Rates:
        """Return the rates in force."""
        config = self._config()
        return Rates(*(getattr(config, key) for key in RATE_SETTINGS))

    def workloads(self, snapshot: Snapshot) -> list[Workload]:
        """Return the users of the node's GPUs."""
        return list(self._jobs.inventory.workloads(snapshot))

    def context(self, *, is_busy: bool) -> MeterContext:
        """Return the meter's other inputs."""
        now = self._power.now()
        if is_busy and now - self._static_updated_at >= _STATIC_REFRESH_SECONDS:
            self._static_cap_position = self._static_position()
            self._static_updated_at = now
        return MeterContext(
            unix_seconds=unix_seconds(),
            rates=self.rates(),
            gap_seconds=max(30.0, 3 * self._config().scrape_interval),
            static_position=(
                self._static_cap_position if is_busy and self._is_cap_in_force() else None
            ),
            limit_source=lambda uuid: self._power.limit_source(uuid),
            own_limit=lambda uuid: self._power.limits.job_limit_watts(uuid),
            own_curve_of=self._curves.own_curve_of,
            known_jobs=lambda: self._jobs.job_table,
            site_curve=self._curves.site,
            optimizer_joules=self._policies.saved_joules(),
        )

    def _is_cap_in_force(self) -> bool:
        """Whether the node keeps to its cap. Work done above the cap is no gain."""
        power = self._power
        if power.governor is None or power.governor.actuator.is_refusing:
            return False
        return power.gate.is_open and not power.unset_reason

    def _static_position(self) -> float | None:
        """Return where the static cap lies between the node's lowest (0) and highest (1) cap.

        The lowest static cap of all the node's domains applies. None if the node has no such cap.
        """
        hardware = self._power.hardware
        rack = self._power.rack_state
        if isinstance(hardware, NoPowerHardware) or hardware.devices.cap_watts is None:
            return None
        caps = [
            cap
            for domain_id, config in rack.domain_configs.items()
            if (cap := _static_cap(config, rack.own_id, rack.domain_limits.get(domain_id, ())))
        ]
        lowest = hardware.devices.lowest_watts
        highest = hardware.devices.highest_watts
        if not caps or highest <= lowest:
            return None
        return min(1.0, max(0.0, (min(caps) - lowest) / (highest - lowest)))


def _static_cap(
    config: DomainConfig, node_id: NodeId | None, limits: Sequence[RackLimit]
) -> float | None:
    """Return a member's floor plus an equal part of the shared watts; None for any other node."""
    holders = config.holders
    now = unix_seconds()
    if node_id not in holders:
        return None
    floor_watts = next(slot.floor_watts for slot in config.slots if slot.node_id == node_id)
    # Temporary limits that are active now lower the budget.
    budget = min([config.budget_watts, *levels(limits, config.budget_watts, now, now).values()])
    cap_watts = floor_watts + config.layout.shared_watts(budget) / len(holders)
    return cap_watts / config.portions.of(node_id).ratio

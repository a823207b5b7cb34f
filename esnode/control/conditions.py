"""Node conditions that trigger migration: hot or failing GPUs and power shortfall.

Unknown readings never trigger a migration.
"""

from collections.abc import Callable
from dataclasses import field

from cluster.base.structs import dataclass
from cluster.rack.migration.policy import NodeConditions
from esnode.control.cooling.monitor import ThermalMonitor
from esnode.migration.peers import MigrationPeers
from esnode.migration.service import MOVING, why_closed
from esnode.power.controller import PowerController
from esnode.workloads.manager import WorkloadManager

SHORTFALL_RATIO = 0.03
"""Smaller shortfalls are ignored because demand is an estimate."""


@dataclass(slots=True, kw_only=True, eq=False)
class ConditionMonitor:
    """Collects the node conditions for the migration policy."""

    neighbours: MigrationPeers
    heat: ThermalMonitor
    power: PowerController
    work: WorkloadManager
    clock: Callable[[], float]
    _short_since: float | None = field(default=None)

    def look(self) -> NodeConditions:
        """Return current conditions. Poll often: this also records when a shortfall began."""
        short_line = self._short_line()
        if not short_line:
            self._short_since = None
        elif self._short_since is None:
            self._short_since = self.clock()
        own = self.neighbours.own()
        mates = [one for one in self.neighbours.others() if own and one.rack == own.rack]
        return NodeConditions(
            drain_reason=why_closed(self.neighbours),
            failing=self._failing(),
            hot={
                one.gpu: f"GPU {one.gpu} is {one.word}: {'; '.join(one.lines[:1])}"
                for one in self.heat.cares
                if one.must_drain or one.must_leave
            },
            short_since_seconds=self._short_since,
            short_line=short_line,
            steady_seconds=self.neighbours.steady_seconds(),
            why_alone=self.neighbours.why_not_now(),
            mates_moving_count=sum(1 for one in mates if one.state and MOVING in one.state.flags),
        )

    def _short_line(self) -> str:
        """Describe the power shortfall; empty if there is none or it is unknown."""
        shortfall = self.power_shortfall()
        return "" if shortfall is None else "power-capped: demand {} W, cap {} W".format(*shortfall)

    def power_shortfall(self) -> tuple[int, int] | None:
        """Return the node's demand and cap in watts, if the cap is well below the demand."""
        governed = self.power.governed
        if governed is None:
            return None
        view = governed.power.view(self.power.means.clock())
        if view.actuator.in_force_watts is None:
            return None
        demand = governed.floor_watts + view.wants.demand_watts
        cap = governed.floor_watts + view.actuator.in_force_watts
        return (demand, cap) if demand - cap > SHORTFALL_RATIO * demand > 0 else None

    def _failing(self) -> dict[str, str]:
        """Return GPUs that need a reset, reboot or repair, with the reason."""
        snapshot = self.work.snapshot
        found = {} if snapshot is None else {one.gpu: one.line for one in snapshot.troubles}
        for gpu in () if snapshot is None else snapshot.gpus:
            reading = gpu.reading
            if reading is None:
                continue
            if reading.is_remap_failed:
                found[gpu.uuid] = f"GPU {gpu.uuid}: memory row remapping failed"
            elif reading.is_remap_pending and gpu.has_new_ecc_errors:
                found[gpu.uuid] = f"GPU {gpu.uuid}: uncorrected memory errors; reset required"
        return found

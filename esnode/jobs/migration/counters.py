"""Migration counters since the agent started."""

from collections import Counter
from dataclasses import field
from typing import TYPE_CHECKING

from cluster.base.structs import dataclass
from cluster.migration.effects import MigrationStep

if TYPE_CHECKING:
    from esnode.jobs.migration.outbound import OutboundMigration


@dataclass(slots=True, eq=False)
class MigrationCounters:
    """Totals over finished outbound migrations."""

    ends: Counter[tuple[str, str]] = field(default_factory=Counter)
    """Counts by outcome and cause."""
    step_seconds: dict[str, float] = field(default_factory=dict)
    checkpoint_bytes: int = 0
    """Total size of migrated checkpoints."""
    downtime_seconds: float = 0.0
    """Time from job stop to the destination's acknowledgement."""

    def add(self, trip: OutboundMigration) -> None:
        """Count a finished migration."""
        departure = trip.departure
        assert departure.outcome is not None
        self.ends[str(departure.outcome), trip.cause] += 1
        for step, seconds in trip.step_seconds.items():
            self.step_seconds[step] = self.step_seconds.get(step, 0.0) + seconds
        if departure.outcome is not MigrationStep.RELEASED:
            return
        if departure.checkpoint is not None:
            self.checkpoint_bytes += departure.checkpoint.data_bytes
        self.downtime_seconds += trip.down_seconds or 0.0

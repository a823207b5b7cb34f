"""Hand-overs in figures, since the agent began.

Its own file because figures outlive the trips that they count. It must not know metrics' names.
"""

from collections import Counter
from dataclasses import field
from typing import TYPE_CHECKING

from cluster.base.structs import dataclass
from cluster.rack.migration.effects import Step

if TYPE_CHECKING:
    from esnode.migration.outbound import Trip


@dataclass(slots=True, eq=False)
class MoveCounts:
    """What this node gave, or did not."""

    ends: Counter[tuple[str, str]] = field(default_factory=Counter)
    """By how they ended and why they began."""
    step_seconds: dict[str, float] = field(default_factory=dict)
    """Spent in each step."""
    checkpoint_bytes: int = 0
    """Of checkpoints that other nodes have fetched."""
    downtime_seconds: float = 0.0
    """From a job's stop here to the word of the other node that it has it."""

    def add(self, trip: "Trip") -> None:
        """One that has ended."""
        departure = trip.departure
        assert departure.outcome is not None
        self.ends[str(departure.outcome), trip.cause] += 1
        for step, seconds in trip.step_seconds.items():
            self.step_seconds[step] = self.step_seconds.get(step, 0.0) + seconds
        if departure.outcome is not Step.RELEASED:
            return
        if departure.checkpoint is not None:
            self.checkpoint_bytes += departure.checkpoint.data_bytes
        self.downtime_seconds += trip.down_seconds or 0.0

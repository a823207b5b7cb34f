"""A node whose draw loads a domain's breakers more than the signed wiring says.

After more supplies have failed than the wiring allows, each remaining cord carries more. The node
then counts its whole draw, floor included, at a higher ratio. It asks for more shares, and uses
less of each, so it slows down only where the domain has no room. The ledger is unchanged, because
this only lowers a cap.
"""

from math import ceil
from typing import NamedTuple

from cluster.base.structs import replace
from cluster.power.rows import PowerDemand


class Derating(NamedTuple):
    """Converts between a node's watts above its floor, and the watts that it counts."""

    ratio: float = 1.0
    floor_watts: int = 0

    def usable_watts(self, counted_watts: int) -> int:
        """Return the cap that these counted watts permit."""
        return max(0, int((self.floor_watts + counted_watts) / self.ratio) - self.floor_watts)

    def counted_demand(self, demand: PowerDemand) -> PowerDemand:
        """Return the demand whose shares permit the same caps."""
        if self.ratio == 1:
            return demand
        return replace(
            demand,
            demand_watts=self._counted_watts(demand.demand_watts),
            minimum_watts=self._counted_watts(demand.minimum_watts),
            maximum_watts=self._counted_watts(demand.maximum_watts),
        )

    def _counted_watts(self, watts: int) -> int:
        return ceil((self.floor_watts + watts) * self.ratio) - self.floor_watts

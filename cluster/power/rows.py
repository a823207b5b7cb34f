"""Power account reports (rows). A stale report can make allocation unfair but never unsafe.

Nodes that have one power budget divide it into *shares*. Each node records its own in an *account*,
and sends its peers a report of its balance and its demand. From these reports, the nodes decide
which shares to transfer. In a transfer, the donor first *reserves* the shares and lowers its cap,
then *debits* them; the recipient *credits* them. An *incarnation* is one run of the agent, and an
*epoch* is a period in which no member leaves.
"""

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.units import BudgetVersion, Epoch

PRIORITY_WEIGHTS = (8, 4, 2, 1)
"""By priority class: 0 is served first."""
GAIN_RATIO_MIN = 0.02
GAIN_RATIO_MAX = 2.0
_BUSY_RATIO = 0.7
"""Below 1: a busy GPU node's CPUs seldom need their maximum, and a gang scales its gains."""
STAMP_BITS = 32
"""Width of the counter in a report's stamp, below the incarnation."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingTransfer:
    """An outgoing transfer that is reserved, or debited but not acknowledged."""

    to: NodeId
    sequence: int
    shares: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Credit:
    """The last transfer credited from a sender, reported briefly to prevent double counting."""

    donor: NodeId
    sequence: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PowerDemand:
    """A node's power demand, in watts above its slot's floor."""

    demand_watts: int
    """Estimated uncapped draw, plus headroom."""
    minimum_watts: int = 0
    """The minimum for running jobs: the lowest settable caps minus the floor."""
    maximum_watts: int = 0
    """The hardware's maximum draw."""
    priority: int = 1
    """Priority class of the most important job: 0 (highest) to 3."""
    gain_ratio: float = 1.0
    """Benefit of more power, from `GAIN_RATIO_MIN` to `GAIN_RATIO_MAX`; 1 if fully busy."""
    gang: str = ""
    """Shared by nodes that run one synchronous job; empty for none."""
    gpu_model: str = ""
    """A digest of a gang node's GPU model. On the wire, this and the need are part of `gang`."""
    need_watts: int | None = None
    """A gang divides its watts in proportion to this; None for an equal part."""

    @property
    def is_fixed(self) -> bool:
        """Whether the node is frozen at a static cap, which it reports as a gain of 0."""
        return self.gain_ratio == 0

    @property
    def is_busy(self) -> bool:
        """Whether the node would use about any cap that it gets."""
        is_saturated = self.demand_watts > _BUSY_RATIO * self.maximum_watts
        return is_saturated and self.gain_ratio > _BUSY_RATIO

    @property
    def weight(self) -> float:
        """The node's weight in fair sharing."""
        gain = min(GAIN_RATIO_MAX, max(GAIN_RATIO_MIN, self.gain_ratio))
        return PRIORITY_WEIGHTS[min(max(self.priority, 0), len(PRIORITY_WEIGHTS) - 1)] * gain


NO_DEMAND = PowerDemand(demand_watts=0)


@dataclass(frozen=True, slots=True, kw_only=True)
class AccountReport:
    """A node's report of its own power account."""

    node_id: NodeId
    stamp: int
    """Orders reports: the incarnation in the upper bits, then a counter."""
    epoch: Epoch
    shares: int
    """The balance minus reservations."""
    version: BudgetVersion
    """The newest budget that the node's hardware enforces."""
    demand: PowerDemand = NO_DEMAND
    is_refusing: bool = False
    """Whether the node cannot lower its cap, which excludes it from rebalancing."""
    is_frozen: bool = False
    """Whether the account is frozen for epoch closing or is untrusted."""
    promises: tuple[PendingTransfer, ...] = ()
    """The node's open outgoing transfers."""
    credits: tuple[Credit, ...] = ()
    """The node's recent incoming transfers."""

    @property
    def incarnation(self) -> int:
        """The ledger incarnation that produced this report."""
        return self.stamp >> STAMP_BITS

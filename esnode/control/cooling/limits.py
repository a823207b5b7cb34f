"""The power limits of overheating GPUs."""

from collections.abc import Iterable

from cluster.base.structs import replace
from esnode.control.claimed_limits import ClaimedLimits
from esnode.control.cooling.policy import SavedGpuThermalState
from esnode.power.node.controller import PowerController
from esnode.power.plan.arbiter import ClaimSource

REASON = "GPU is overheating"


class ThermalLimits(ClaimedLimits):
    """The thermal power limits of this node."""

    def __init__(self, power: PowerController) -> None:
        super().__init__(power, ClaimSource.THERMAL, REASON)

    def with_applied_limits(
        self, states: Iterable[SavedGpuThermalState]
    ) -> tuple[SavedGpuThermalState, ...]:
        """Return the state to persist, with applied limits in place of the policy's targets."""
        watts = {gpu: self.persisted_watts(gpu, hold) for gpu, hold in self.claims.items()}
        return tuple(replace(state, ceiling_watts=watts.get(state.gpu)) for state in states)

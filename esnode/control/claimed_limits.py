"""One controller's view of the node's `LimitManager`.

Thermal control, policies, jobs and calibration can each want a lower power limit on the same GPU.
Each states an upper bound, its *claim*, and the `LimitManager` applies the lowest. Under a rack's
power budget, the *governor* writes the limits, and also keeps them within the node's cap.

A controller changes its claims, persists them, and then calls `write`. The *original* is the limit
that a GPU had before its first claim, and to which it returns afterwards.
"""

from collections.abc import Mapping
from pathlib import Path

from cluster.base.structs import dataclass
from esnode.power.node.controller import PowerController
from esnode.power.node.dependencies import NoPowerHardware
from esnode.power.plan.arbiter import ClaimSource
from esnode.power.plan.device_views import DeviceView


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimedLimit:
    """One controller's power limit of one GPU."""

    watts: int
    original_watts: int | None
    """The original limit. If unknown (None), the limit is raised only under a node cap."""
    is_returning: bool = False
    """The episode is over and the original limit is being restored."""
    resumed_watts: int | None = None
    """The limit persisted before a restart, until it is compared with the device's."""


class ClaimedLimits:
    """One controller's power limits on this node.

    To limit a GPU, read its present limit with `poll`, and claim a lower one. `update_target` moves
    or lifts the claim. None of this reaches the hardware before `write`.
    """

    def __init__(self, power: PowerController, source: ClaimSource, reason: str) -> None:
        self._source = source
        self._reason = reason
        self._power = power
        self._manager = power.limits
        self._table = power.limits.table
        self._polled: dict[tuple[str, int | None], int | None] = {}
        """The original at the time of `poll`, by GPU and result."""

    @property
    def claims(self) -> Mapping[str, ClaimedLimit]:
        """Active limits by GPU."""
        limits_by_gpu = {}
        for gpu, claim in self._table.claims_of(self._source).items():
            original = self._table.gpus[gpu].original_watts
            is_rising = claim.is_released and not self._manager.has_budget
            limits_by_gpu[gpu] = ClaimedLimit(
                watts=original if is_rising and original else claim.watts,
                original_watts=original,
                is_returning=claim.is_released,
                resumed_watts=claim.resumed_watts,
            )
        return limits_by_gpu

    @property
    def original_watts(self) -> Mapping[str, int]:
        """Original limits by GPU."""
        return {
            gpu: hold.original_watts
            for gpu, hold in self.claims.items()
            if hold.original_watts is not None
        }

    def watts(self, gpu: str) -> int | None:
        """Return the GPU's limit, or None if it has none."""
        hold = self.claims.get(gpu)
        return None if hold is None or hold.is_returning else hold.watts

    def node_error(self) -> str:
        """Return why no GPU can be power-limited, or "" if any can."""
        hardware = self._power.hardware
        if self._power.static_reason:
            return self._power.static_reason
        if isinstance(hardware, NoPowerHardware):
            return hardware.reason
        if hardware.error:
            return hardware.error
        if any(view.range.kind == "gpu" for view in hardware.devices.views()):
            return ""
        if not hardware.has_discovered:
            return "the power helper or the GPU driver has not answered yet"
        return "no GPU on this node supports power limits"

    def gpu_error(self, gpu: str) -> str:
        """Return why this GPU cannot be power-limited, or "" if it can."""
        unsupported = "" if self._view(gpu) else "the GPU does not support power limits"
        return self.node_error() or unsupported

    def in_force_watts(self, gpu: str) -> int | None:
        """Return the enforced limit at the last poll, or None if unknown."""
        return view.enforced_watts if (view := self._view(gpu)) else None

    def limited_by(self, gpu: str) -> str | None:
        """Return the source of the enforced limit, or None if the limit is unknown."""
        writer = self._manager.writer
        is_known = self.in_force_watts(gpu) is not None
        return writer.devices.limit_source(gpu) if writer and is_known else None

    async def poll(self, gpu: str) -> int | None:
        """Poll the devices and return the enforced or a pending lower limit; None if unknown."""
        if (writer := self._manager.writer) is None:
            return None
        await writer.poll()
        watts = writer.devices.pending_lower_watts(gpu) or self.in_force_watts(gpu)
        row = self._table.gpus.get(gpu)
        self._polled = {(gpu, watts): row.original_watts if row else watts}
        return watts

    def refusal(self, gpu: str) -> str:
        """Return the error from the GPU's last rejected write."""
        return view.refusal if (view := self._view(gpu)) else ""

    def claim(self, gpu: str, watts: int, before_watts: int) -> None:
        """Set a limit. `before_watts` is the original, unless it is another claim's limit."""
        # If `before_watts` was another claim's limit, that claim may have ended since the poll.
        found = self._polled.pop((gpu, before_watts), before_watts)
        self._table.claim(self._source, gpu, watts, found_watts=found)

    def resume(self, gpu: str, watts: int, before_watts: int | None) -> None:
        """Restore a limit that was persisted before a restart."""
        # Calibration persists only the original, so any lower limit may be its own.
        lowest = 0 if self._source is ClaimSource.CALIBRATION else watts
        self._table.resume(self._source, gpu, watts, before_watts, lowest_watts=lowest)

    def report_damaged_file(self, path: Path | None) -> None:
        """Report where a damaged state file was moved, if there is one."""
        if path is not None:
            self._manager.damaged_files[self._source] = path

    def update_target(self, gpu: str, watts: int | None) -> bool:
        """Update the target (None lifts it); return whether the episode is over."""
        hold = self.claims[gpu]
        # Under a budget, the original is no bound on the target: the governor applies it.
        original = None if self._manager.has_budget else hold.original_watts
        if watts is None or (original is not None and watts >= original and watts > hold.watts):
            self._table.release(self._source, gpu)
            return True
        self._table.claim(self._source, gpu, watts, found_watts=None)
        return False

    def freeze(self, gpu: str) -> bool:
        """Stop restoring the original limit; return whether a restore was in progress."""
        hold = self.claims.get(gpu)
        if hold is None or not hold.is_returning:
            return False
        watts = min(hold.watts, self.in_force_watts(gpu) or hold.watts)
        self._table.freeze(self._source, gpu, watts)
        return True

    def forget(self, gpu: str) -> None:
        """Drop a limit that was never applied."""
        self._table.drop(self._source, gpu)

    def persisted_watts(self, gpu: str, hold: ClaimedLimit) -> int:
        """Return a lower bound on the device's limit, so a restart can detect external writes.

        A raise counts only once the device has accepted it.
        """
        if hold.resumed_watts is not None:
            return min(hold.watts, hold.resumed_watts)
        device = self._manager.device(gpu)
        row = self._table.gpus.get(gpu)
        if device is None or not self._manager.is_uncapped:
            return hold.watts
        is_external = row is not None and device.upper_watts == row.external_watts
        return hold.watts if is_external else min(hold.watts, device.upper_watts)

    async def write(self) -> tuple[tuple[str, str], ...]:
        """Apply the claims; return (GPU, description of its limit) for each that was lifted."""
        return tuple((await self._manager.sync(self._source, self._reason)).items())

    def _view(self, gpu: str) -> DeviceView | None:
        if (writer := self._manager.writer) is None:
            return None
        views = writer.devices.views()
        return next((view for view in views if view.range.device == gpu), None)

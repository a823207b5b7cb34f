"""Explains each device's limit: which program set it, and which bound holds it. No I/O.

A *claim* is an upper bound that a controller, such as thermal control, puts on one device's limit.
The *original* is the limit that the device would have without this agent: the vendor's default, or
one that the site has set. A *module* is a superchip, whose own limit covers GPUs and CPU together.
"""

from cluster.base.structs import dataclass
from esnode.model.readings.limits import LimitRange
from esnode.power.measure.demand.serving_reserve import ReserveView
from esnode.power.plan.arbiter import arbitrate
from esnode.power.plan.device_states import DeviceStates


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceView:
    """A device's power limit and draw, for display."""

    range: LimitRange
    enforced_watts: int | None
    draw_watts: float | None
    set_by: str
    """``esnode``, ``other``, ``default``, ``firmware``, or ``unknown`` if it is unreadable."""
    is_given_up: bool
    """Another program keeps raising the limit."""
    is_refusing: bool
    """The device rejects raises, so its unused power goes to other devices."""
    refusal: str
    """Why the device rejected the last write; otherwise empty."""
    limited_by: str | None = None
    """The source of the claim that determines the limit; None if no claim does."""
    held_by: str | None = None
    """``budget``, ``bmc``, ``module``, ``site``, ``vendor`` or a claim's source, if known."""
    original_watts: int | None = None
    lowest_draw_watts: int | None = None
    """The draw at which the device counts because it cannot reach its lowest limit."""
    reserve: ReserveView | None = None


class DeviceViews(DeviceStates):
    """Read-only descriptions of the devices' state."""

    def views(self) -> tuple[DeviceView, ...]:
        """Return the devices' state for display."""
        return tuple(self._view(device, limits) for device, limits in self.ranges.items())

    def _view(self, device: str, limits: LimitRange) -> DeviceView:
        load = self.draws.newest(device)
        reserve = self.draws.reserves.get(device)
        refusal = self._refusals.get(device)
        return DeviceView(
            range=limits,
            enforced_watts=self._enforced(device),
            draw_watts=None if load is None else load.draw_watts,
            set_by=self._set_by(device),
            limited_by=self._limited_by(device),
            held_by=self._held_by(device),
            original_watts=self.original_watts(device),
            lowest_draw_watts=self.draws.compliance.lowest_draw_watts(device),
            reserve=reserve.view if reserve else None,
            is_given_up=self.external_writers.is_contested(device),
            is_refusing=self._raises.is_refusing(device),
            refusal="" if refusal is None else refusal.reason,
        )

    def limit_source(self, device: str) -> str:
        """Return what determines a limit: ``rack``, or the name of a `ClaimSource`."""
        if device not in self.ranges or self._set_by(device) != "esnode":
            return "other"
        claim = self.lowest_claim(device)
        if claim and self.cap_watts is None:
            return claim.source.text
        return self._limited_by(device) or "rack"

    def _limited_by(self, device: str) -> str | None:
        claim = arbitrate(self._claims_on(device))
        enforced = self._enforced(device)
        return claim.source.text if claim and enforced and claim.watts <= enforced else None

    def _held_by(self, device: str) -> str | None:
        """Return the bound that keeps a device at its limit; see `DeviceView.held_by`.

        The first match wins: a fixed range, the BMC, a controller's claim, the module's limit, the
        budget, and last the original limit, which is the vendor's or the site's.
        """
        limit = self._limits.get(device)
        limits = self.ranges[device]
        if limit is None or limit.enforced_watts is None:
            return None
        if limits.minimum_watts == limits.maximum_watts:
            return "vendor"
        enforced = limit.enforced_watts
        writers = self.external_writers
        # A limit below the requested one is the BMC's, unless a raise is still being applied.
        has_settled = (
            writers.written_watts(device) is None or writers.ceiling_watts(device) == enforced
        )
        if enforced < (limit.requested_watts or 0) and has_settled:
            return "bmc"
        claim = self.lowest_claim(device)
        if claim and claim.watts <= enforced:
            return claim.source.text
        module_watts = self.node_chassis.module_watts(device)
        if module_watts and module_watts <= enforced:
            return "module"
        original = self.original_watts(device) or limits.maximum_watts
        if enforced != original:
            return None if self.cap_watts is None else "budget"
        return "vendor" if enforced == (limits.default_watts or limits.maximum_watts) else "site"

    def _set_by(self, device: str) -> str:
        limit = self._limits.get(device)
        limits = self.ranges[device]
        if limit is None or limit.enforced_watts is None:
            return "unknown"
        if limits.is_set_by_firmware:
            return "firmware"
        writers = self.external_writers
        is_external = (
            writers.is_contested(device)
            or writers.ceiling_watts(device)
            or self._held_by(device) == "site"
        )
        # The requested limit counts too, because it may still be being applied.
        current_watts = (limit.enforced_watts, limit.requested_watts)
        if not is_external and writers.written_watts(device) in current_watts:
            return "esnode"
        return "default" if limit.enforced_watts == limits.default_watts else "other"

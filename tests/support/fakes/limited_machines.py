"""A machine whose devices obey their power limits at once."""

from esnode.model.readings.limits import (
    EnforcedLimit,
    Kind,
    LimitRange,
    LimitWritten,
)
from esnode.power.measure.device_draws import DeviceLoad
from esnode.power.measure.supply import Efficiency
from esnode.power.plan.device_limits import PowerDevices

SETTLE_SECONDS = 2.0
EXACT = Efficiency(points=((0, 1.0),))
BUSY = DeviceLoad(draw_watts=600.0, is_capped=True)
IDLE = DeviceLoad(draw_watts=80.0, is_capped=False)


def limits_of(device: str, kind: Kind = "gpu") -> LimitRange:
    return LimitRange(
        device=device, kind=kind, minimum_watts=200, maximum_watts=700, default_watts=700
    )


class Machine:
    """Two devices that obey at once; the rest of the machine draws 100 W."""

    def __init__(self, *kinds: Kind) -> None:
        self.devices = PowerDevices(settle_seconds=SETTLE_SECONDS, rest_watts=100, efficiency=EXACT)
        self.names = [f"{kind}{place}" for place, kind in enumerate(kinds or ("gpu", "gpu"))]
        self.devices.record_discovery(
            limits_of(name, "cpu" if name.startswith("cpu") else "gpu") for name in self.names
        )
        self.in_force = dict.fromkeys(self.names, 700)
        self.see(0.0)

    def see(self, now: float) -> tuple[object, ...]:
        return self.devices.record_poll(
            (
                EnforcedLimit(device=name, enforced_watts=watts, requested_watts=watts)
                for name, watts in self.in_force.items()
            ),
            now,
        )

    def write(self, now: float) -> dict[str, int]:
        plan = self.devices.plan(now)
        self.devices.record_request(plan, now)
        self.in_force |= {limit.device: limit.watts for limit in plan}
        self.devices.record_outcomes(
            (
                LimitWritten(
                    device=limit.device,
                    asked_watts=limit.watts,
                    before_watts=None,
                    enforced_watts=limit.watts,
                )
                for limit in plan
            ),
            now,
        )
        return {limit.device: limit.watts for limit in plan}

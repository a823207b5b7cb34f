"""Decides what the node's meter proves about its reserve. No I/O.

The *reserve* is the power set aside for load that no limit controls, such as fans and memory. The
configured value can be too low, so the agent raises it to the load that the meter shows.

Invariant: the reserve shrinks only on evidence. A late and noisy meter gives a range for that
load, not a value. The reserve rises to the lower end of the range, and falls only towards the upper
end. A missing, stale or ambiguous reading has no upper end, and neither has a restart.

Using one end for both directions would be simpler, but wrong. The upper end would slow a healthy
node at every noisy reading. The lower end is near zero while the GPUs burst, because a late meter
may describe any recent moment, so the reserve would drain while the fans still run.
"""

from math import inf

from esnode.power.measure.node_estimate.estimator import DevicesDraw, DrawEstimator
from esnode.power.measure.snapshot_loads import FRESH_SECONDS
from esnode.power.plan.device_limits import PowerDevices
from esnode.readings.power import METER_AGE_SECONDS_MAX

LATE_METER_SECONDS = 65.0
"""Most meters show a fall of the load within this time, even those that average a minute."""
_LIKELY_RATIO_MAX = 1.1
"""A reserve that is proved too low rises to the likely load, but only this far above the proof. A
very noisy meter overshoots after a jump, and the reserve would take an hour to lose that excess.
"""
_THROTTLED_RATIO = 0.9
"""Devices that draw this much of their limits can hardly load the fans any further."""


class ReserveLearner:
    """The only component that changes `devices.rest` from the meter's readings."""

    def __init__(self) -> None:
        self._settled_cap_watts: int | None = None
        self._settled_since_seconds = inf
        """When the settled cap was first observed; infinite while no cap is settled."""
        self._first_reading_seconds = -inf
        """Earlier readings may come from a meter that has been replaced or disabled."""

    def forget_meter(self, devices: PowerDevices, now: float) -> None:
        """Discard what a meter has shown, because an operator has replaced or disabled it."""
        devices.node_chassis.limit_learned_reserve(0)
        # Telemetry keeps that meter's last reading for a while, which would prove the load again.
        self.ignore_readings_before(now + METER_AGE_SECONDS_MAX)

    def ignore_readings_before(self, seconds: float) -> None:
        """Learn nothing until the estimator has a reading from that time or later."""
        self._first_reading_seconds = seconds

    def observe(
        self,
        estimator: DrawEstimator,
        devices: PowerDevices,
        total: DevicesDraw,
        *,
        unread_watts: int,
        lost_watts: int,
        is_settled: bool,
        now: float,
    ) -> None:
        """Correct the reserve by a trusted meter's readings.

        `unread_watts` are the limits of the CPUs that report no draw, which `total` omits.
        `lost_watts` are the maxima of the lost GPUs, which it includes. Both kinds of device may
        draw anything up to those watts.
        """
        cap_watts = devices.in_force_watts if is_settled and devices.cap_watts else None
        if cap_watts is None or cap_watts != self._settled_cap_watts:
            self._settled_cap_watts = cap_watts
            self._settled_since_seconds = inf if cap_watts is None else now
        evidence = estimator.evidence
        if evidence is None or total.age_seconds > FRESH_SECONDS:
            return
        # The estimator's evidence describes its last matched reading, however old that is.
        if (
            estimator.fit.last is None
            or estimator.fit.last.at_seconds < self._first_reading_seconds
        ):
            return
        efficiency = devices.efficiency

        # A raise that is undone within a second can fall between the devices' readings. The meter
        # may still show it, and fans would get those watts for minutes.
        shown_since_seconds = now - max(LATE_METER_SECONDS, estimator._reach_seconds)
        limited_watts = devices.draw_under_raises_watts(
            evidence.devices_watts + unread_watts, shown_since_seconds
        )
        least_watts = max(0.0, efficiency.load_watts(evidence.low_watts) - limited_watts)
        is_covered = least_watts <= devices.chassis.rest_watts
        if not is_covered:
            likely_watts = min(evidence.likely_watts, _LIKELY_RATIO_MAX * evidence.low_watts)
            least_watts = efficiency.load_watts(likely_watts) - limited_watts

        # A reading is compared with the cap only if it was taken under that cap. Load that the
        # reserve does not cover is corrected by raising the reserve, and must not count twice.
        is_comparable = is_covered and now - total.age_seconds >= self._settled_since_seconds
        excess_watts = None
        if cap_watts and is_comparable and not _may_show_raise(devices, total, cap_watts, now):
            excess_watts = efficiency.wall_watts(least_watts + total.watts) - cap_watts
            if excess_watts <= 0 and (estimator._upper_watts(total.watts, now) or inf) > cap_watts:
                excess_watts = None  # the readings prove neither an excess nor its end

        devices.rest._observe_range(
            # `load_watts` rounds down, so one watt is added to keep an upper bound.
            least_watts=least_watts + 1,
            most_watts=_most_watts(estimator, devices, total, now) + lost_watts,
            excess_watts=excess_watts,
            cap_watts=cap_watts or 0,
            now=now,
        )


def _most_watts(
    estimator: DrawEstimator, devices: PowerDevices, total: DevicesDraw, now: float
) -> float:
    """Return the upper end of the uncapped load; infinite if the readings give none.

    Fans follow the load, so an idle node's meter says little about a reserve that was proved under
    load. The meter's line is therefore extended to the highest draw since then. Once the limits
    hold the devices at a lower draw, that draw counts instead.
    """
    chassis = devices.node_chassis
    is_throttled = total.watts >= _THROTTLED_RATIO * total.limit_watts
    if is_throttled or not chassis.is_reserve_learned or total.watts > chassis.busy_watts:
        chassis.busy_watts = total.watts
    inlet_watts = estimator._upper_watts(chassis.busy_watts, now)
    if inlet_watts is None:
        return inf
    return devices.efficiency.load_watts(inlet_watts) + 1 - chassis.busy_watts


def _may_show_raise(devices: PowerDevices, total: DevicesDraw, cap_watts: int, now: float) -> bool:
    """Whether the devices' draw may be that under another program's higher limit.

    Undoing the raise corrects such an excess. Feedback on it would slow the GPUs for minutes.
    """
    if devices.external_writers.raised_excess_watts(now - total.age_seconds):
        return True
    # The reading may have seen the raise before the poll has.
    limits_watts = total.limit_watts + devices.chassis.rest_watts
    return limits_watts < inf and devices.chassis.inlet_watts(int(limits_watts)) > cap_watts

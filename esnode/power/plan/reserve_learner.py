"""Decides what the node's meter proves about its reserve. No I/O.

The *reserve* is the power set aside for load that no limit controls, such as fans and memory. The
configured value can be too low, so the agent raises it to the load that the meter shows.

Invariant: the reserve shrinks only on evidence. A late and noisy meter gives a range for that
load, not a value. The reserve rises to the lower end of the range, and falls only towards the upper
end. A missing, stale or ambiguous reading has no upper end, and neither has a restart.

Using one end for both directions would be simpler, but wrong. The upper end would slow a healthy
node at every noisy reading. The lower end is near zero while the GPUs burst, because a late meter
may describe any recent moment, so the reserve would drain while the fans still run.

Fans follow the devices' draw. A reading therefore has an upper end only near the draw that proved
the reserve, or near the highest draw that the limits now allow. The reserve then falls slowly.

A *jump* is the exception. A few wrong readings can triple the reserve, which parks the node and
slows its peers. If the readings soon return to their earlier level, the jump is withdrawn at once.
A load that returns after that is real, and is not withdrawn again.
"""

from math import inf

from esnode.model.readings.power import METER_AGE_SECONDS_MAX
from esnode.power.measure.chassis import ReserveJump
from esnode.power.measure.meter_verdict import MeterVerdict
from esnode.power.measure.node_estimate.estimator import DevicesDraw, LoadEvidence
from esnode.power.measure.node_estimate.timing import LATE_METER_SECONDS
from esnode.power.measure.snapshot_loads import FRESH_SECONDS
from esnode.power.measure.uncapped_estimate import FALL_SECONDS, MARGIN_RATIO
from esnode.power.plan.device_limits import PowerDevices

_LIKELY_RATIO_MAX = 1.1
"""A reserve that is proved too low rises to the likely load, but only this far above the proof. A
very noisy meter overshoots after a jump, and the reserve would take an hour to lose that excess.
"""
_NEAR_RATIO = 0.1
"""A draw that is lower by this part hardly slows the fans."""
_STEEP_WATTS_PER_WATT = 0.5
"""What fans and CPUs may add for each further watt of the devices, beyond the fitted line."""
_JUMP_RATIO = 1.1
"""Noise, and fans that warm up, raise the reserve in smaller steps than this."""
_CONFIRM_SECONDS = 2 * LATE_METER_SECONDS
"""A jump is real once the meter has shown it for this long, even if it averages a minute."""
_WITHDRAW_SECONDS = 20.0
"""The earlier level must last this long, so that one low reading withdraws nothing."""
_TICK_SECONDS_MAX = 2.0
"""A longer gap between two ticks is time without a trusted reading."""


class ReserveLearner:
    """The only component that changes `devices.rest` from the meter's readings."""

    def __init__(self) -> None:
        self._settled_cap_watts: int | None = None
        self._settled_since_seconds = inf
        """When the settled cap was first observed; infinite while no cap is settled."""
        self._first_reading_seconds = -inf
        """Earlier readings may come from a meter that has been replaced or disabled."""
        self._busy_most_watts = inf
        self._busy_seconds = -inf
        """The upper end of the last reading that was taken under load, and its time."""
        self._observed_seconds = -inf
        self._above_seconds = 0.0
        """For how long, in total, the readings have been above the level before the jump."""
        self._back_seconds = 0.0
        """For how long, without a break, they have been back at that level."""
        self._recurs_until_seconds = -inf
        """Until then, a jump repeats one that was withdrawn."""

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
        verdict: MeterVerdict,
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
        evidence = verdict.evidence
        if evidence is None or total.age_seconds > FRESH_SECONDS:
            return
        # The evidence describes the last matched reading, however old that is.
        if evidence.at_seconds < self._first_reading_seconds:
            return
        efficiency = devices.efficiency

        # A raise that is undone within a second can fall between the devices' readings. The meter
        # may still show it, and fans would get those watts for minutes.
        shown_since_seconds = now - max(LATE_METER_SECONDS, verdict.period_seconds)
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
            if excess_watts <= 0 and (evidence.high_watts_at(total.watts) or inf) > cap_watts:
                excess_watts = None  # the readings prove neither an excess nor its end

        is_current = now - evidence.at_seconds <= LATE_METER_SECONDS
        self._record_jump(devices, evidence, least_watts, now)
        if is_current:
            self._review_jump(devices, evidence, total, lost_watts, now)
        most_watts = _most_watts(devices, evidence, total)
        if not _shortfall_watts(evidence, devices.node_chassis.busy_watts, total):
            self._busy_most_watts, self._busy_seconds = most_watts, evidence.at_seconds
        elif now - self._busy_seconds <= METER_AGE_SECONDS_MAX:
            # Between two bursts, the reading under the last burst is still fresh.
            most_watts = min(most_watts, self._busy_most_watts)
        devices.rest.observe_range(
            # `load_watts` rounds down, so one watt is added to keep an upper bound.
            least_watts=least_watts + 1,
            most_watts=most_watts + lost_watts if is_current else inf,
            excess_watts=excess_watts,
            cap_watts=cap_watts or 0,
            now=now,
        )

    def _record_jump(
        self, devices: PowerDevices, evidence: LoadEvidence, least_watts: float, now: float
    ) -> None:
        """Remember the reserve that a reading is about to raise by a jump."""
        chassis = devices.node_chassis
        earlier_watts = max(chassis.rest.seen_watts, chassis.nominal_watts)
        if chassis.jump is not None or least_watts <= _JUMP_RATIO * earlier_watts:
            return
        if now < self._recurs_until_seconds:
            self._recurs_until_seconds = now + FALL_SECONDS
            return
        chassis.jump = ReserveJump(
            earlier_watts=earlier_watts, devices_watts=round(evidence.matched_watts)
        )
        self._above_seconds = self._back_seconds = 0.0

    def _review_jump(
        self,
        devices: PowerDevices,
        evidence: LoadEvidence,
        total: DevicesDraw,
        lost_watts: int,
        now: float,
    ) -> None:
        """Confirm a jump that lasts, or withdraw it once the readings are at their earlier level.

        This uses the readings themselves, because wrong readings disturb the fit for minutes.
        """
        chassis = devices.node_chassis
        elapsed_seconds = min(now - self._observed_seconds, _TICK_SECONDS_MAX)
        self._observed_seconds = now
        if (jump := chassis.jump) is None:
            return
        load_watts = devices.efficiency.load_watts(evidence.reading_watts) - evidence.matched_watts
        if load_watts + lost_watts > (1 + MARGIN_RATIO) * jump.earlier_watts:
            self._above_seconds += elapsed_seconds
            self._back_seconds = 0.0
            chassis.jump = ReserveJump(
                earlier_watts=jump.earlier_watts,
                devices_watts=max(jump.devices_watts, round(evidence.matched_watts)),
            )
        elif evidence.high_watts is None or _shortfall_watts(evidence, jump.devices_watts, total):
            self._back_seconds = 0.0
        else:
            self._back_seconds += elapsed_seconds

        if self._above_seconds >= _CONFIRM_SECONDS:
            chassis.jump = None
        elif self._back_seconds >= _WITHDRAW_SECONDS:
            chassis.limit_learned_reserve(jump.earlier_watts)
            self._recurs_until_seconds = now + FALL_SECONDS


def _shortfall_watts(evidence: LoadEvidence, proved_watts: float, total: DevicesDraw) -> float:
    """Return how far a reading was taken below the draws at which it says enough about the fans.

    Those are the draws near `proved_watts`, and near the highest that the limits now allow.
    """
    busy_watts = min(proved_watts, total.limit_watts)
    # An idle node's draw varies by more than a tenth, so the devices' lowest limits set the scale.
    lowest_watts = total.range_watts[0] if total.range_watts else 0.0
    near_watts = busy_watts - _NEAR_RATIO * max(busy_watts, lowest_watts)
    return max(0.0, near_watts - evidence.matched_watts)


def _most_watts(devices: PowerDevices, evidence: LoadEvidence, total: DevicesDraw) -> float:
    """Return the upper end of the uncapped load; infinite if the reading gives none."""
    chassis = devices.node_chassis
    if not chassis.is_reserve_learned or evidence.matched_watts > chassis.busy_watts:
        chassis.busy_watts = evidence.matched_watts
    busy_watts = min(chassis.busy_watts, total.limit_watts)
    inlet_watts = evidence.high_watts_at(busy_watts)
    shortfall_watts = _shortfall_watts(evidence, chassis.busy_watts, total)
    if inlet_watts is None or (shortfall_watts and not _is_work_held_back(devices)):
        return inf
    load_watts = devices.efficiency.load_watts(inlet_watts) + 1 - busy_watts
    return load_watts + _STEEP_WATTS_PER_WATT * shortfall_watts


def _is_work_held_back(devices: PowerDevices) -> bool:
    """Whether the node's work draws all that it may, although some or all GPUs are idle.

    The reserve itself can throttle the working GPUs, or close the gate. Waiting for a higher draw
    would then keep that reserve for ever.
    """
    if devices.cap_watts is not None and devices.cap_watts < devices.lowest_watts:
        return True
    loads = devices.draws.snapshot_loads
    return any(
        (load := loads.get(part.range.device)) is not None
        and (load.draw_watts or 0.0) >= (1 - _NEAR_RATIO) * (part.enforced_watts or inf)
        for part in devices.parts()
        if part.range.kind == "gpu"
    )


def _may_show_raise(devices: PowerDevices, total: DevicesDraw, cap_watts: int, now: float) -> bool:
    """Whether the devices' draw may be that under another program's higher limit.

    Undoing the raise corrects such an excess. Feedback on it would slow the GPUs for minutes.
    """
    if devices.external_writers.raised_excess_watts(now - total.age_seconds):
        return True
    # The reading may have seen the raise before the poll has.
    limits_watts = total.limit_watts + devices.chassis.rest_watts
    return limits_watts < inf and devices.chassis.inlet_watts(int(limits_watts)) > cap_watts

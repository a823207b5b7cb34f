"""Applies the one estimate of a node's draw to the reserve, the peak and the node's reports."""

from math import inf

from esnode.power.measure.node_estimate.estimator import DevicesDraw
from esnode.power.measure.node_meter_check import NodeMeterCheck
from esnode.power.measure.snapshot_loads import FRESH_SECONDS, NodeDraw, node_draw
from esnode.power.plan.device_limits import PowerDevices
from esnode.readings.schemas.power import NodeMeterStatus
from esnode.readings.snapshot import Snapshot
from esnode.readings.totals import sum_if_complete


class NodeDrawTracker:
    """Tracks the node's draw from snapshots."""

    def __init__(self) -> None:
        self.meter = NodeMeterCheck()
        self.feedback_watts: float | None = None
        """The draw for feedback under a peak, which errs upwards; None without a usable meter."""
        self.bound_watts: float | None = None
        """The devices' draw plus the whole reserve, at the inlet."""
        self.unused_reserve_watts = 0
        self._unread_watts = 0
        """The limits of the CPUs that report no draw."""
        self._settled: tuple[int, float] | None = None
        """The settled cap and when it was first observed."""

    def observe(
        self, snapshot: Snapshot, devices: PowerDevices, *, is_settled: bool, now: float
    ) -> NodeDraw:
        """Process a snapshot whose loads `devices` has seen, and return the node's draw.

        `is_settled` means that the cap has been enforced for the settle time.
        """
        loads, parts = devices.draws.snapshot_loads, devices.parts()
        draws = {
            part.range.device: load.draw_watts
            for part in parts
            if (load := loads.get(part.range.device)) and load.draw_watts is not None
        }
        # A CPU's energy counter can be unreadable. The meter then shows that CPU as other load.
        unread = [part for part in parts if part.range.device not in draws]
        total = None
        if parts and all(part.range.kind == "cpu" for part in unread):
            total = _total(snapshot, draws)
        estimate = self.meter.estimate(
            self.meter.select(snapshot.power),
            total,
            names=tuple(draws),
            highest_watts=devices.highest_watts,
            now=now,
        )
        unread_watts = sum(part.enforced_watts or part.range.maximum_watts for part in unread)
        self._unread_watts = unread_watts
        if estimate is None or total is None:
            self.feedback_watts = None
            draw = node_draw(snapshot, devices.devices_watts, devices.rest, devices.efficiency)
            if total is None or not self.meter.is_outdated:
                return draw
            # Added to its peers' present draws, an old reading would put the rack over budget.
            bound = devices.efficiency.wall_watts(total.watts + unread_watts + devices.rest.watts)
            if draw.watts is not None and draw.watts <= bound:
                return draw
            return NodeDraw(
                watts=bound, source="bound", is_estimated=True, age_seconds=total.age_seconds
            )
        self._correct_reserve(devices, total, unread_watts, is_settled=is_settled, now=now)
        chassis, most_watts = devices.chassis, total.watts + unread_watts
        self.bound_watts = chassis.efficiency.wall_watts(most_watts + chassis.rest_watts)
        estimate = estimate.within(self.bound_watts)
        self.feedback_watts = estimate.high_watts
        self.unused_reserve_watts = self.meter.reserve_watts(
            self.feedback_watts, most_watts, chassis
        )
        return NodeDraw(
            watts=estimate.watts,
            source=self.meter.source,
            is_estimated=False,
            age_seconds=total.age_seconds,
        )

    def tuned_cap_watts(self, devices: PowerDevices, draw_watts: int, now: float) -> int | None:
        """Return the cap under which busy devices would meter this draw; None without a meter."""
        if self.feedback_watts is None:
            return None
        fit = self.meter.estimator.fit
        base_watts, _ = fit.predict(0.0, now)
        devices_watts = round((draw_watts - base_watts) / fit.slope) + self._unread_watts
        return devices.chassis.inlet_watts(max(0, devices_watts) + devices.chassis.rest_watts)

    def describe_meter(self, devices: PowerDevices, now: float) -> NodeMeterStatus:
        """Return what the readings have shown about the meter."""
        estimator, chassis = self.meter.estimator, devices.chassis
        timing, parts = estimator.timing, devices.parts()
        period, delay = timing.period_seconds, timing.delay_seconds
        loads = devices.draws.loads(part.range.device for part in parts)
        read = {device for device, load in loads.items() if load.draw_watts is not None}
        busy_watts = sum(part.range.maximum_watts for part in parts if part.range.device in read)
        unused = None
        if not self.meter.problem and delay is not None:
            most_watts = sum(part.range.maximum_watts for part in parts) + chassis.rest_watts
            high_watts = sum(estimator.fit.predict(busy_watts, now))
            unused = max(0, round(chassis.efficiency.wall_watts(most_watts) - high_watts))
        return {
            "source": self.meter.source or None,
            "problem": self.meter.problem or None,
            "period_seconds": None if period is None else round(period, 1),
            "delay_seconds": delay,
            "noise_ratio": None if period is None else round(estimator.fit.noise_ratio, 3),
            "unused_reserve_watts": unused,
        }

    def _correct_reserve(
        self,
        devices: PowerDevices,
        total: DevicesDraw,
        unread_watts: int,
        *,
        is_settled: bool,
        now: float,
    ) -> None:
        """Raise the reserve to the uncapped load that the meter proves, and correct any excess."""
        cap_watts = devices.in_force_watts if is_settled and devices.cap_watts else None
        if cap_watts is None or self._settled is None or self._settled[0] != cap_watts:
            self._settled = None if cap_watts is None else (cap_watts, now)
        evidence, efficiency = self.meter.estimator.evidence, devices.efficiency
        if evidence is None or total.age_seconds > FRESH_SECONDS:
            return
        limited_watts = evidence.devices_watts + unread_watts
        rest_watts = max(0.0, efficiency.load_watts(evidence.low_watts) - limited_watts)
        is_covered = rest_watts <= devices.chassis.rest_watts
        if not is_covered:  # raising the reserve corrects it, so it is no excess over the cap too
            rest_watts = efficiency.load_watts(evidence.likely_watts) - limited_watts
        settled_seconds = inf if self._settled is None else self._settled[1]
        devices.rest.observe(
            draw_watts=efficiency.wall_watts(rest_watts + total.watts),
            devices_watts=total.watts,
            cap_watts=cap_watts
            if is_covered and now - total.age_seconds >= settled_seconds
            else None,
            efficiency=efficiency,
            now=now,
        )


def _total(snapshot: Snapshot, draws: dict[str, float]) -> DevicesDraw:
    gpus = [gpu for gpu in snapshot.gpus if gpu.uuid in draws and gpu.reading is not None]
    readings = [gpu.reading for gpu in gpus if gpu.reading is not None]
    cpu_watts = sum(draws.values()) - sum(draws[gpu.uuid] for gpu in gpus)
    lowest = sum_if_complete(reading.power_limit_min_watts for reading in readings)
    highest = sum_if_complete(reading.power_limit_max_watts for reading in readings)
    limit = sum_if_complete(
        reading.power_limit_enforced_watts or reading.power_limit_max_watts for reading in readings
    )
    return DevicesDraw(
        watts=sum(draws.values()),
        age_seconds=max((gpu.age_seconds or 0.0 for gpu in gpus), default=0.0),
        range_watts=None
        if lowest is None or highest is None
        else (lowest + cpu_watts, highest + cpu_watts),
        limit_watts=inf if limit is None else limit + cpu_watts,
    )

"""Estimates a node's draw for the reserve, for feedback under a peak and for the node's reports.

The *reserve* is the power set aside for load that no limit controls, such as fans and memory. Under
a *peak*, the caps may add up to more than the budget, and *feedback* from the measured draw keeps
the rack within the budget.

The estimate comes from the first plausible source: the node's own meter, its part of the rack's
meter, or its devices' draw plus the whole reserve. The last assumes no more than a strict budget.
"""

from collections.abc import Container
from math import ceil, inf
from typing import TYPE_CHECKING

from cluster.base.structs import replace
from cluster.power.meter import AGE_SECONDS_MAX
from esnode.model.documents.power import NodeMeterStatus
from esnode.model.feedback import RACK_METER, UNCONFIRMED, FeedbackSource, differs_from_reading
from esnode.model.readings.snapshot import Snapshot
from esnode.model.totals import sum_if_complete
from esnode.power.measure.node_estimate.estimator import DevicesDraw, PreviewDraw
from esnode.power.measure.node_estimate.timing import LATE_METER_SECONDS
from esnode.power.measure.node_meter_check import NodeMeterCheck
from esnode.power.measure.rack_share import NodeLine, RackShare
from esnode.power.measure.snapshot_loads import NodeDraw, node_draw
from esnode.power.measure.supply import Chassis
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.reserve_learner import ReserveLearner

if TYPE_CHECKING:
    from esnode.power.measure.rack_sample import RackSample

_UNCONFIRMED_RATIO = 1.02
"""A smaller difference between the meter and the bound on the draw is not worth a message."""


class NodeDrawTracker:
    """Tracks the node's draw from snapshots.

    `observe` returns the most likely draw, for display, and sets two figures for control:
    `feedback_watts`, which errs upwards, and `bound_watts`, which uses no meter. `meter` checks the
    node's own meter, `reserve_learner` corrects the reserve by it, and `rack_share` takes the
    node's part of the rack's meter.
    """

    def __init__(self) -> None:
        self.meter = NodeMeterCheck()
        self.feedback_watts: float | None = None
        """The draw for feedback under a peak, which errs upwards; None if a GPU's is unknown."""
        self.feedback_source: FeedbackSource | None = None
        self.rack_sample: RackSample | None = None
        """The caller sets this before each snapshot; None if the rack has no meter."""
        self.resumes_until_seconds = -inf
        """Until then, the last agent's readings of the meter still justify the cap that it left."""
        self.rack_share = RackShare()
        self._line: NodeLine | None = None
        """The node's draw as a linear function of its GPUs' draw, according to the rack's meter."""
        self._cpu_watts = 0.0
        self._reading_watts: int | None = None
        self._gpu_watts = 0.0
        self.bound_watts: float | None = None
        """The devices' draw plus the whole reserve, at the inlet."""
        self.unused_reserve_watts = 0
        """The part of the reserve that the estimate shows to be unused."""
        self.unconfirmed_watts: int | None = None
        """What the node's meter suggests, while neither the reserve nor recent load explains it."""
        self._is_unconfirmed = False
        """The meter shows more than the reported draw, even if only because it is very late."""
        self._unread_watts = 0
        """The limits of the CPUs that report no draw."""
        self._lost_gpus: set[str] = set()
        self.reserve_learner = ReserveLearner()

    def observe(
        self, snapshot: Snapshot, devices: PowerDevices, *, is_settled: bool, now: float
    ) -> NodeDraw:
        """Process a snapshot whose loads `devices` has seen, and return the node's draw.

        `is_settled` means that the cap has been enforced for the settle time.
        """
        loads = devices.draws.snapshot_loads
        parts = devices.parts()
        draws = {
            part.range.device: load.draw_watts
            for part in parts
            if (load := loads.get(part.range.device)) and load.draw_watts is not None
        }
        # The meter's fit learns how much less than its maximum a lost GPU draws.
        lost = devices.lost_gpus_watts
        draws |= lost
        if not self._lost_gpus <= lost.keys():
            # That fit would miss up to the whole draw of a GPU that has returned.
            self.meter.refit()
        self._lost_gpus = set(lost)
        # A CPU's energy counter can be unreadable. The meter then shows that CPU as other load.
        unread = [part for part in parts if part.range.device not in draws]
        total = None
        if parts and all(part.range.kind == "cpu" for part in unread):
            total = _devices_draw(snapshot, draws, lost)
            self._gpu_watts = sum(draws.get(gpu, 0.0) for gpu in devices.gpu_names)
        reading = self.meter.select(snapshot.power)
        is_measured = reading is not None and not reading.is_estimated
        self._reading_watts = round(reading.power_watts) if reading and is_measured else None
        verdict = self.meter.evaluate(
            reading,
            total,
            names=tuple(name for name in devices.names if name in draws),
            highest_watts=devices.highest_watts,
            now=now,
        )

        # An unread device may draw up to its limit.
        unread_watts = sum(part.enforced_watts or part.range.maximum_watts for part in unread)
        self._unread_watts = unread_watts
        gpu_watts = sum(draws.get(gpu.uuid, 0.0) for gpu in snapshot.gpus if gpu.uuid not in lost)
        self._cpu_watts = sum(draws.values()) - gpu_watts
        was_unconfirmed = self._is_unconfirmed
        self._is_unconfirmed = False
        self.unconfirmed_watts = None
        if verdict.draw is None or total is None:
            return self._observe_unmetered(snapshot, devices, total, gpu_watts, now)

        self.reserve_learner.observe(
            verdict,
            devices,
            total,
            unread_watts=unread_watts,
            lost_watts=sum(lost.values()),
            is_settled=is_settled,
            now=now,
        )
        chassis = devices.chassis

        # The devices' draw plus the whole reserve for other loads is an upper bound on the node's
        # draw.
        self.bound_watts = chassis.efficiency.wall_watts(
            total.watts + unread_watts + chassis.rest_watts
        )
        metered_watts = verdict.draw.watts
        estimate = verdict.draw.within(self.bound_watts)
        # The fit alone can overshoot after a rise, so only a reading can begin this state.
        threshold_watts = self._explained_watts(chassis, now - LATE_METER_SECONDS)
        is_read = was_unconfirmed or (reading is not None and reading.power_watts > threshold_watts)
        is_unconfirmed = is_read and metered_watts > threshold_watts
        self._is_unconfirmed = is_unconfirmed
        # Blame the reserve only if no load that this meter may still be showing explains it.
        if is_unconfirmed and metered_watts > self._explained_watts(
            chassis, now - verdict.period_seconds
        ):
            self.unconfirmed_watts = round(metered_watts)
        self._set_feedback("node_meter", estimate.high_watts, total, chassis)
        return NodeDraw(
            watts=estimate.watts,
            source=UNCONFIRMED if is_unconfirmed else self.meter.source,
            is_estimated=is_unconfirmed,
            is_adjusted=not is_unconfirmed
            and differs_from_reading(estimate.watts, self._reading_watts),
            age_seconds=total.age_seconds,
        )

    def _explained_watts(self, chassis: Chassis, since_seconds: float) -> float:
        """Return the highest reading that the reserve and the devices' draw since then explain."""
        devices_watts = max(self.meter.estimator.history.since(since_seconds))
        load_watts = devices_watts + self._unread_watts + chassis.rest_watts
        return _UNCONFIRMED_RATIO * chassis.efficiency.wall_watts(load_watts)

    def _observe_unmetered(
        self,
        snapshot: Snapshot,
        devices: PowerDevices,
        total: DevicesDraw | None,
        gpu_watts: float,
        now: float,
    ) -> NodeDraw:
        """Without a usable node meter, follow the rack's meter, or else the whole reserve."""
        line = self.rack_share.update(self.rack_sample, now)
        self._line = line
        if total is None or total.age_seconds > AGE_SECONDS_MAX:
            self.feedback_source = None
            self.feedback_watts = None
            return self._telemetry_draw(snapshot, devices, total)
        chassis = devices.chassis
        # Unlike a node's own meter, the rack's cannot show which node exceeds its reserve.
        # Emergency throttling handles a load beyond all reserves.
        bound_watts = chassis.inlet_watts(
            ceil(total.watts) + self._unread_watts + chassis.rest_watts
        )
        self.bound_watts = bound_watts
        if line is None:
            self._set_feedback("reserve", bound_watts, total, chassis)
            return self._telemetry_draw(snapshot, devices, total)
        high_watts = min(bound_watts, line.high_base_watts + line.slope * gpu_watts)
        self._set_feedback("rack_meter", high_watts, total, chassis)
        return NodeDraw(
            watts=min(bound_watts, line.base_watts + line.slope * gpu_watts),
            source=RACK_METER,
            is_estimated=True,
            age_seconds=total.age_seconds,
        )

    def _set_feedback(
        self, source: FeedbackSource, watts: float, total: DevicesDraw, chassis: Chassis
    ) -> None:
        self.feedback_source = source
        self.feedback_watts = watts
        self.unused_reserve_watts = self.meter.reserve_watts(
            watts, total.watts + self._unread_watts, chassis
        )

    def _telemetry_draw(
        self, snapshot: Snapshot, devices: PowerDevices, total: DevicesDraw | None
    ) -> NodeDraw:
        """Return the draw to report without a usable meter.

        The whole reserve overstates it, and would make a working rack meter look too low.
        """
        draw = node_draw(snapshot, devices.devices_watts, devices.rest, devices.efficiency)
        if total is None or not self.meter.verdict.state.is_outdated:
            return draw
        # Added to its peers' present draws, an old reading would put the rack over budget.
        bound = devices.efficiency.wall_watts(total.watts + self._unread_watts + devices.rest.watts)
        if draw.watts is not None and total.watts <= draw.watts <= bound:
            # A distrusted value can be plausible, but it does not measure the present draw.
            return replace(draw, is_estimated=True)
        return NodeDraw(
            watts=bound, source="bound", is_estimated=True, age_seconds=total.age_seconds
        )

    @property
    def rack_meter_problem(self) -> str:
        """Completes "the rack meter ..."; empty if the node uses that meter or its own."""
        return "" if self.feedback_source == "node_meter" else self.rack_share.problem

    def tuned_cap_watts(self, devices: PowerDevices, draw_watts: int, now: float) -> int | None:
        """Return the cap under which busy devices would draw this much; None without feedback."""
        line = self._line
        if self.feedback_source == "node_meter" and self.meter.verdict.may_raise_cap:
            fit = self.meter.estimator.fit
            base_watts, _ = fit.predict(0.0, now)
            devices_watts = (draw_watts - base_watts) / fit.slope
        elif self.feedback_source == "rack_meter" and line and line.high_base_watts < inf:
            devices_watts = (draw_watts - line.base_watts) / line.slope + self._cpu_watts
        else:
            return None if self.feedback_source is None else draw_watts
        limits_watts = max(0, round(devices_watts) + self._unread_watts)
        return devices.chassis.inlet_watts(limits_watts + devices.chassis.rest_watts)

    def describe_meter(self, devices: PowerDevices, now: float) -> NodeMeterStatus:
        """Return what the readings have shown about the meter."""
        estimator = self.meter.estimator
        problem = self.meter.verdict.problem
        chassis = devices.chassis
        timing = estimator.timing
        parts = devices.parts()
        period = timing.period_seconds
        delay = timing.delay_seconds
        loads = devices.draws.loads(part.range.device for part in parts)
        readable = {device for device, load in loads.items() if load.draw_watts is not None}
        busy_watts = sum(
            part.range.maximum_watts for part in parts if part.range.device in readable
        )

        # The unused reserve is the budgeted draw at full load, minus the draw that the meter's fit
        # predicts there.
        unused_reserve_watts = None
        if not problem and delay is not None:
            full_load_watts = sum(part.range.maximum_watts for part in parts) + chassis.rest_watts
            # `predict` returns a level and its error, so the sum is a high estimate.
            high_watts = sum(estimator.fit.predict(busy_watts, now))
            unused_reserve_watts = max(
                0, round(chassis.efficiency.wall_watts(full_load_watts) - high_watts)
            )
        status: NodeMeterStatus = {
            "source": self.meter.source or None,
            "problem": problem or None,
            "period_seconds": None if period is None else round(period, 1),
            "delay_seconds": delay,
            "noise_ratio": None if period is None else round(estimator.fit.noise_ratio, 3),
            "unused_reserve_watts": unused_reserve_watts,
            "reading_watts": self._reading_watts,
        }
        if self.feedback_source == RACK_METER and self._line:
            preview = self.rack_share.preview(self._gpu_watts, now)
            preview = preview._replace(watts=min(preview.watts, self.bound_watts or inf))
            status["rack_meter_slope"] = round(preview.slope, 3)
        elif estimator.fit.last is not None and not problem:
            preview = estimator.preview(now)
            status["slope"] = round(preview.slope, 3)
        else:
            return status
        status["base_watts"] = round(self._preview_base_watts(preview, devices))
        return status

    def _preview_base_watts(self, preview: PreviewDraw, devices: PowerDevices) -> float:
        """Return the base of the line from the GPUs' draw to the node's, for previews."""
        base_watts = preview.watts - preview.slope * self._gpu_watts
        if not preview.may_understate or self.bound_watts is None:
            return base_watts
        # Until later readings arrive, assume that the node uses its whole reserve at full load.
        efficiency = devices.chassis.efficiency
        other_watts = efficiency.load_watts(self.bound_watts) - self._gpu_watts
        ranges = (part.range for part in devices.parts())
        busy_watts = sum(limits.maximum_watts for limits in ranges if limits.kind == "gpu")
        full_load_watts = efficiency.wall_watts(busy_watts + other_watts)
        return max(base_watts, full_load_watts - preview.slope * busy_watts)


def _devices_draw(snapshot: Snapshot, draws: dict[str, float], lost: Container[str]) -> DevicesDraw:
    """Sum the devices' draws, their range and their limits. CPUs and lost GPUs have no range."""
    gpus = [
        gpu
        for gpu in snapshot.gpus
        if gpu.uuid in draws and gpu.uuid not in lost and gpu.reading is not None
    ]
    readings = [gpu.reading for gpu in gpus if gpu.reading is not None]
    cpu_watts = sum(draws.values()) - sum(draws[gpu.uuid] for gpu in gpus)
    lowest = sum_if_complete(reading.capabilities.lowest_limit_watts for reading in readings)
    highest = sum_if_complete(reading.power_limit_max_watts for reading in readings)
    limit = sum_if_complete(
        reading.power_limit_enforced_watts or reading.power_limit_max_watts for reading in readings
    )
    range_watts = None
    if lowest is not None and highest is not None:
        range_watts = (lowest + cpu_watts, highest + cpu_watts)
    return DevicesDraw(
        watts=sum(draws.values()),
        age_seconds=max((gpu.age_seconds or 0.0 for gpu in gpus), default=0.0),
        range_watts=range_watts,
        limit_watts=inf if limit is None else limit + cpu_watts,
    )

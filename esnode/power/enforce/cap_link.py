"""Connects the rack power core to the cap writer, in the agent and in the power simulator.

The *core* (`RackPower`) trades power with the node's peers and decides the node's *cap*, without
I/O. The *writer* turns a cap into device limits, and the *actuator* tracks which cap the hardware
has confirmed. The *floor* is the power that the budget always reserves for the node, and the
*demand* is what its work would use. A *revision* is a counter that increases whenever a device's
demand changes. Under a *peak*, the caps may total more than the budget, and a node can *pool* its
part of the budget with those of its peers.

The core counts watts above the slot's floor; the writer counts watts at the inlet. This module
converts between them.

A driver is *suspect* after one slow poll. If it stays slow, the node turns *static*: its devices
get equal limits and it reports its maximum as its demand, because it could not follow changes in
time.

Invariant: the core learns of a cap only from a poll of the devices, never from the request alone.
"""

from collections.abc import Callable

from cluster.base.structs import dataclass, replace
from cluster.power.actuator import Actuator
from cluster.power.effects import Effect, SetCap
from cluster.power.rack_power import RackPower
from cluster.power.regulator import BudgetControl
from cluster.power.rows import PowerDemand
from esnode.model.readings.snapshot import Snapshot
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.plan.draw_feedback import NodeDrawTracker
from esnode.power.plan.node_demand import NodeDemandEstimator
from esnode.power.plan.policy import CapPolicy

REBALANCE_SECONDS = 1.0
"""The longest time between two splits of an unchanged cap."""
_PROBE_SECONDS = 3.0
"""The interval between tests of hardware that has refused a lower limit."""
_STEADY_SECONDS = 10.0
"""Polls slow down once no demand has changed for this long."""
_STEADY_DELAY_SECONDS = 0.8
"""How much longer the pause between polls then is."""
_BURST_WATTS = 100
"""A device whose draw has risen by this much since the last poll ends the longer pause."""
_STATIC_POLL_SECONDS = 0.7
_RECOVERED_POLL_SECONDS = 0.35
"""Typical poll durations at which the node falls back to equal limits, and returns."""
_ONSET_SECONDS = 20.0
"""A newly slow node takes nothing beyond an equal share: its peers may be slowing down too."""
_SLOW_DRIVER_ALARM = (
    "the GPU driver answers too slowly to follow demand, so all GPUs get equal power limits; "
    "check for other programs that poll NVML"
)


@dataclass(slots=True, kw_only=True, eq=False)
class CapLink:
    """Writes the core's caps, and reports the node's demand and what the hardware enforces.

    The owner calls `start` once and `step` in a loop. A step writes the cap that `request` has
    queued, or else polls the devices and rebalances their limits. `observe` receives each telemetry
    snapshot. All results go to the core, `power`, whose effects are passed to `execute`.
    """

    writer: CapWriter
    power: RackPower
    actuator: Actuator
    floor_watts: int
    clock: Callable[[], float]
    execute: Callable[[list[Effect]], None]
    """Executes the core's effects."""
    has_rebooted: Callable[[], bool] = lambda: False
    """Whether the machine has rebooted, and so lost its limits, since this link was created."""
    wake: Callable[[], None] = lambda: None
    """Ends the caller's wait for the next step."""
    on_poll: Callable[[], None] = lambda: None
    on_write: Callable[[SetCap, int | None, int | None], None] = lambda request, before, after: None
    """Receives each request, with the inlet caps in force before and after it."""
    estimator: NodeDemandEstimator | None = None
    """None if the caller reports the demand."""
    pending: SetCap | None = None
    """The request that the next step writes."""
    has_disk_error: Callable[[], bool] = lambda: False
    """Whether the node cannot persist its state."""
    _rebalanced_seconds: float = 0.0
    _reported_revision: int = 0
    """The demand revision of the last report."""
    _arranged_revision: int = 0
    """The demand revision of the last split."""
    _probe_due_seconds: float = 0.0
    _unmet_watts: int = 0
    """The last cap that the hardware did not reach."""
    poll_delay_seconds: float = 0.0
    """How much longer than usual the caller waits for the next step, unless a cap is requested."""
    _poll_seconds: float = 0.0
    """The longest recent poll."""
    _mean_poll_seconds: float = 0.0
    _is_static: bool = False
    _is_suspect: bool = False
    """A poll was slow. Until the next shows whether that lasts, limits move only if needed."""
    _suspected_seconds: float = 0.0
    _latest_revision: int = -1
    _latest_revision_seconds: float = 0.0
    """When the latest demand revision appeared."""

    @property
    def is_demand_withheld(self) -> bool:
        """Whether the node asks for less than it may need, because its driver has just stalled."""
        is_newly_static = (
            self._is_static and self.clock() - self._suspected_seconds < _ONSET_SECONDS
        )
        return self._is_suspect or is_newly_static

    def apply(self, policy: CapPolicy) -> None:
        """Give the planner, the actuator and the protocol core their parts of a policy."""
        devices = self.writer.devices
        devices.set_policy(replace(policy, is_static=self._is_static))
        self.actuator.set_exact(is_exact=policy.is_frozen)
        self.power.set_older_peers(policy.older_peers)
        self.power.add_observers(policy.observers)
        self.power.set_leaving(is_leaving=policy.is_leaving)

    def request(self, cap: SetCap) -> None:
        """Write this cap in the next step."""
        self.pending = cap
        self.wake()

    async def start(self) -> None:
        """Report the cap that was in force before this run, and the demand.

        A node that traded without a demand would give all its shares away.
        """
        in_force_watts = self._above_floor(await self.writer.poll())
        self._rebalanced_seconds = self.clock()
        is_resumed = self.estimator and self.clock() < self.estimator.tracker.resumes_until_seconds
        if is_resumed and in_force_watts is not None:
            self.power.resume_cap(in_force_watts)
        self.execute(self.power.handle_poll(in_force_watts, self.clock()))
        self.report_demand()

    def report_demand(self) -> None:
        """Report the present demand, unless the caller does that."""
        if self.estimator is not None:
            self._report_demand(self.estimator)

    async def step(self) -> None:
        """Write the pending cap, or else poll the devices."""
        request = self.pending
        self.pending = None
        self.poll_delay_seconds = 0.0
        if request is not None:
            await self._write(request)
        elif not self.has_rebooted():
            await self._poll()
            await self._probe()

    async def _probe(self) -> None:
        """End a refusal once the hardware recovers; peers ask nothing of a refusing node."""
        if not self.actuator.needs_probe or self.clock() < self._probe_due_seconds:
            return
        if self.writer.devices.lowest_watts > self._unmet_watts:
            return  # the same request would fail again
        if await self.writer.accepts_reductions(
            self._report_during_write, lambda: self.pending is not None
        ):
            self.actuator.probe_succeeded()
        self._probe_due_seconds = self.clock() + _PROBE_SECONDS

    def observe(self, snapshot: Snapshot) -> tuple[str, ...]:
        """Process a telemetry snapshot, report the demand, and return new alarms."""
        assert self.estimator is not None
        now = self.clock()
        is_settled = self.actuator.view(now).is_settled
        chassis_before = self.writer.devices.chassis
        alarms = self.estimator.record_snapshot(
            snapshot, self.writer.devices, is_settled=is_settled, now=now
        )
        self._report_demand(self.estimator)
        tracker = self.estimator.tracker
        if self.poll_delay_seconds and (
            # The limits may have to change, so end the longer pause between polls.
            self.writer.devices.chassis.rest_watts > chassis_before.rest_watts or self._has_burst()
        ):
            self.poll_delay_seconds = 0.0
            self.wake()
        self._update_pooling(tracker, now)
        self.power.set_draw_bound(tracker.bound_watts)
        self.execute(
            self.power.handle_node_draw(
                tracker.feedback_watts, now, reserve_watts=tracker.unused_reserve_watts
            )
        )
        return (*alarms, _SLOW_DRIVER_ALARM) if self._is_static else alarms

    def _update_pooling(self, tracker: NodeDrawTracker, now: float) -> None:
        """Decide whether the node pools its allowance, which happens only under a peak.

        A busy device keeps at least the limit that it would have under tuned caps.
        """
        devices = self.writer.devices
        self.power.set_lending(may_lend=devices.policy.may_pool and not devices.policy.is_frozen)
        is_lending = self.power.budget_control(now) is not BudgetControl.CAP
        devices.draws.set_lending(is_lending=is_lending)
        allowance_watts = self.power.equal_allowance_watts
        if not allowance_watts:
            return
        if cap_watts := tracker.tuned_cap_watts(devices, allowance_watts, now):
            devices.draws.set_equal_limits(devices.equal_gpu_limits(cap_watts))

    def _has_burst(self) -> bool:
        """Whether telemetry has seen a burst before a poll did."""
        draws = self.writer.devices.draws
        return any(
            (load.draw_watts or 0.0) > (polled.draw_watts or 0.0) + _BURST_WATTS
            for device, load in draws.snapshot_loads.items()
            if (polled := draws.newest(device))
        )

    def _report_demand(self, estimator: NodeDemandEstimator) -> None:
        """Report the estimated demand, adjusted for a slow driver, a departure or a freeze."""
        devices = self.writer.devices
        now = self.clock()
        self._reported_revision = devices.draws.demand_revision
        demand = estimator.demand(
            devices, self.floor_watts, now=now, fair_watts=self.power.fair_watts(now)
        )
        if self.is_demand_withheld:
            # Ask for no more than the node holds, or its equal share; see `_ONSET_SECONDS`.
            held_watts = self._above_floor(devices.cap_watts) or 0
            watts = max(held_watts, self.power.equal_watts, demand.minimum_watts)
            demand = replace(demand, maximum_watts=min(watts, demand.maximum_watts))
        if self.writer.journal_fault or self.has_disk_error():
            # The node could neither use a grant nor return it, and a grant is never refunded.
            watts = max(self._above_floor(devices.cap_watts) or 0, demand.minimum_watts)
            watts = min(watts, demand.maximum_watts)
            demand = replace(demand, demand_watts=watts, maximum_watts=watts, gain_ratio=1.0)
        if self._is_static or self._is_suspect:
            # The node cannot raise its limits quickly, so it asks for its maximum.
            demand = replace(demand, demand_watts=demand.maximum_watts, gain_ratio=1.0)
        if devices.policy.is_vacant:
            lowest = min(demand.maximum_watts, max(0, devices.lowest_watts - self.floor_watts))
            demand = PowerDemand(
                demand_watts=lowest,
                minimum_watts=lowest,
                maximum_watts=demand.maximum_watts,
                priority=demand.priority,
            )
        if devices.policy.is_frozen:  # see `PowerDemand.is_fixed`
            demand = replace(demand, gain_ratio=0.0)
        elif self.power.older_peers:
            demand = replace(demand, gain_ratio=1.0)  # they would compute other targets from a gain
        self.execute(self.power.set_demand(demand, now))

    async def _poll(self) -> None:
        """Poll the devices, report the result, and split the cap again if that is due."""
        started_at = self.clock()
        in_force = await self.writer.poll()
        self._check_driver_speed(in_force)
        self._report(in_force, started_at)
        devices = self.writer.devices
        now = self.clock()
        if in_force is not None:
            self.poll_delay_seconds = _STEADY_DELAY_SECONDS if self._is_steady(now) else 0.0
            # Until the next result, a slow driver must serve this poll, a write and another poll.
            self._poll_seconds = max(now - started_at, 0.95 * self._poll_seconds)
            self.actuator.expect_poll_delay(
                self.poll_delay_seconds + 4 * self._poll_seconds,
                is_slow=self._is_static or self._is_suspect,
            )

        revision = devices.draws.demand_revision
        is_due = (
            devices.is_raise_waiting
            or revision != self._arranged_revision
            or now - self._rebalanced_seconds >= REBALANCE_SECONDS
        )
        # With a suspect driver, move limits only if a bound requires it.
        should_wait = self.pending is not None or (self._is_suspect and devices.is_within_bounds)
        if devices.cap_watts is None:
            # Adopt the limits in force as the cap. Without a cap, a claim could raise them.
            devices.set_cap(devices.in_force_watts)
        elif devices.cap_watts < self.floor_watts and self.power.has_static_slot:
            # The core counts watts above the floor, so it requests no write for this raise.
            devices.set_cap(self.floor_watts)
        elif is_due and not should_wait:
            self._rebalanced_seconds = now
            self._arranged_revision = revision
            await self.writer.rebalance("rebalancing under the same cap")

    def _check_driver_speed(self, in_force_watts: int | None) -> None:
        """Fall back to static caps after two slow polls in a row. One stall counts little."""
        seconds = min(self.writer.poll_seconds, 2 * _STATIC_POLL_SECONDS)
        if in_force_watts is None and seconds < _STATIC_POLL_SECONDS:
            self._is_suspect = False
            return  # a quick failure is no sign of a fast driver
        is_slow = seconds > _STATIC_POLL_SECONDS
        if is_slow and self._is_suspect:
            self._mean_poll_seconds = seconds  # the second slow poll in a row
        self._mean_poll_seconds += (seconds - self._mean_poll_seconds) / 4
        # The threshold for recovery is lower, so that the node does not flap.
        threshold = _RECOVERED_POLL_SECONDS if self._is_static else _STATIC_POLL_SECONDS
        if (self._mean_poll_seconds > threshold) != self._is_static:
            self._is_static = not self._is_static
            self.apply(self.writer.devices.policy)
        self._is_suspect = is_slow and not self._is_static
        if self._is_suspect:
            self._suspected_seconds = self.clock()
            self.report_demand()

    def _is_steady(self, now: float) -> bool:
        """Whether no demand has changed for a while, and no limit is still settling."""
        devices = self.writer.devices
        view = self.actuator.view(now)
        if devices.draws.demand_revision != self._latest_revision:
            self._latest_revision = devices.draws.demand_revision
            self._latest_revision_seconds = now
        return (
            now - self._latest_revision_seconds >= _STEADY_SECONDS
            and not self._is_static  # a slow poll would expire during the longer pause
            and view.bound_watts == view.in_force_watts
            and not devices.is_raise_waiting
            and not devices.is_any_contested  # the next raise lasts until a poll finds it
        )

    async def _write(self, request: SetCap) -> None:
        """Write a cap, and report to the core which cap the hardware then enforces."""
        devices = self.writer.devices
        before = devices.in_force_watts
        wanted_watts = self.actuator.view(self.clock()).wanted_watts
        if wanted_watts is not None and wanted_watts < request.watts:
            # A lower bound became known meanwhile, as a temporary limit does just after a start.
            request = replace(request, watts=wanted_watts)
        cap_watts = self.floor_watts + request.watts
        is_unchanged = devices.cap_watts == before == cap_watts
        if self._is_suspect and is_unchanged and devices.is_within_bounds:
            after = await self.writer.poll()  # only the last poll had expired
        else:
            after = await self.writer.set_cap(
                cap_watts,
                request.reason,
                self._report_during_write,
                is_overtaken=lambda: self.actuator.is_lower_wanted(request.watts),
            )
        self._check_driver_speed(after)  # on a slow driver, most polls belong to a write
        self.on_write(request, before, after)
        if after is None or after > cap_watts:
            self._unmet_watts = max(cap_watts, 0 if after else devices.lowest_watts)
        self.actuator.set_driver_busy(is_busy=self.writer.is_driver_busy)
        lowered_seconds = devices.lowered_seconds
        now = self.clock()
        self.execute(
            self.power.handle_write_result(
                self._above_floor(after), now, taken_seconds=lowered_seconds
            )
        )

    def _report_during_write(self, in_force_watts: int | None, started_at: float) -> None:
        # After a reboot, a poll says nothing about the limits that this run has set.
        if not self.has_rebooted():
            self._report(in_force_watts, started_at)

    def _report(self, in_force_watts: int | None, started_at: float) -> None:
        """Report a poll's result to the core."""
        in_force = self._above_floor(in_force_watts)
        now = self.clock()
        self.actuator.set_driver_busy(is_busy=self.writer.is_driver_busy)
        drawn = self._above_floor(self.writer.devices.drawn_watts(now))
        self.execute(self.power.handle_poll(in_force, now, begun=started_at, drawn_watts=drawn))
        revision = self.writer.devices.draws.demand_revision
        if self.estimator is not None and self._reported_revision != revision:
            self._report_demand(self.estimator)  # without waiting for the next snapshot
        self.on_poll()

    def _above_floor(self, watts: int | None) -> int | None:
        return None if watts is None else max(0, watts - self.floor_watts)

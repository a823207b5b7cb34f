"""A simulated agent on H100s that play a demand trace.

The agent's own estimator, ledger, split and setter run with default settings. They see what the
sensors show: each GPU's draw, throttle flag and processes, and the node's meter. They never see the
demand, and are not told how the sensors err.
"""

import math
import random
from collections.abc import Callable, Iterable, Sequence

from cluster.base.structs import replace
from cluster.power.actuator import SETTLE_SECONDS, Actuator
from cluster.power.rack_power import RackPower
from cluster.status.model import NodeState
from esnode.base.inputs.reserve import AUTO, Reserve
from esnode.control.policy.serving_plan import plan_reserves, short_hold_gpus
from esnode.drivers.limits.base import FoundDevices
from esnode.drivers.simulated.parts import H100
from esnode.drivers.simulated.sensors import IDEAL, Fans, GpuSensors, Sensors, SimulatedMeter
from esnode.federation.node_state import digest
from esnode.jobs.inventory.workloads import list_workloads
from esnode.model.readings.gpu import SW_POWER_CAP, GpuIdentity, GpuProcess, GpuReading
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.model.readings.snapshot import GpuState, NodePower, PowerState, Snapshot
from esnode.power.enforce.cap_link import CapLink
from esnode.power.measure.rack_sample import RackSample
from esnode.power.measure.uncapped_bound import EFFICIENCY
from esnode.power.node.lifecycle.meter_history import (
    MeterHistory,
    adopt,
    history_of,
    replayed,
    resume,
)
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.node_demand import NodeDemandEstimator
from simulations.power.gpu_node import CappingNode, VirtualWriter, virtual_sleep
from simulations.world import World

_METER_BASE_WATTS_PER_GPU = 1450 / 8
_METER_SLOPE = 1.25
_SNAPSHOT_SECONDS = 1.0
_SNAPSHOT_AGE_SECONDS = 0.5
"""Collection and the tick are not aligned."""
_METER_SAMPLE_SECONDS = 0.1
_BOOT_ID = "simulated"
_PROCESS = GpuProcess(pid=100, kind="compute", name="python", memory_used_bytes=None)


def inlet_watts(gpu_watts: float, gpus: int) -> float:
    """Return the metered draw: a line fitted to the BMC readings of two 8 x H100 nodes."""
    return _METER_BASE_WATTS_PER_GPU * gpus + _METER_SLOPE * gpu_watts


def lagging_inlet_watts(gpu_watts: float, gpus: int, fans: Fans, now: float) -> float:
    """Return `inlet_watts` with late fans. They draw what the supplies' losses do not explain."""
    fan_watts = _METER_SLOPE * gpu_watts - EFFICIENCY.wall_watts(gpu_watts)
    return inlet_watts(gpu_watts, gpus) + (fans.draw_watts(fan_watts, now) - fan_watts)


class TraceGpus:
    """The `LimitDevices` back end of one node. A limit applies after the H100's settle time."""

    name = "gpu"

    def __init__(
        self,
        world: World,
        count: int,
        demand: Callable[[], Sequence[float]],
        sensors: Sensors = IDEAL,
        rng: random.Random | None = None,
    ) -> None:
        self._world = world
        self._demand = demand
        self._index = {f"gpu{index}": index for index in range(count)}
        self._requested = [H100.limit_max_watts] * count
        self.limits_watts = list(self._requested)
        """The limits in force."""
        self.writes_total = 0
        self.has_process: Callable[[int], bool] = lambda index: False
        self.has_meter = True
        self.reports_draw = True
        """Whether telemetry can read the GPUs' draw."""
        self.extra_watts = 0.0
        """Inlet draw beyond the model, such as a load that the reserve does not cover."""
        rng = rng or world.chance("sensors")
        self._meter, self._fans = SimulatedMeter(sensors, rng), Fans(sensors)
        self._sensors = [GpuSensors(sensors, rng) for _ in range(count)]
        if sensors != IDEAL:
            self._feed_meter()

    def _draws_watts(self) -> Iterable[float]:
        return map(min, self._demand(), self.limits_watts, strict=False)

    def _load(self, index: int) -> tuple[float, bool]:
        """Return a GPU's true draw, and whether it is throttled."""
        demand = self._demand()[index]
        limit = self.limits_watts[index]
        return min(demand, limit), demand > limit

    def inlet_watts(self) -> float:
        """Return the node's true draw at its inlets."""
        gpu_watts = sum(map(math.ceil, self._draws_watts()))
        count = len(self._index)
        now = self._world.now
        return lagging_inlet_watts(gpu_watts, count, self._fans, now) + self.extra_watts

    def _feed_meter(self) -> None:
        self._meter.record(self.inlet_watts(), self._world.now)
        self._world.after(_METER_SAMPLE_SECONDS, self._feed_meter)

    def discover(self) -> FoundDevices:
        """List the GPUs."""
        return FoundDevices(devices=tuple(self._index))

    def limit_range(self, device: str) -> LimitRange:
        """Return a GPU's limit range."""
        return LimitRange(
            device=device,
            kind="gpu",
            minimum_watts=H100.limit_min_watts,
            maximum_watts=H100.limit_max_watts,
        )

    def enforced(self, device: str) -> EnforcedLimit:
        """Read a GPU's limits, draw, throttle flag and clock."""
        index = self._index[device]
        (draw, is_throttled) = self._load(index)
        sensors = self._sensors[index]
        return EnforcedLimit(
            device=device,
            enforced_watts=self.limits_watts[index],
            requested_watts=self._requested[index],
            draw_watts=math.ceil(sensors.draw_watts(draw, self._world.now)),
            is_held_back=(is_flagged := sensors.is_throttled(is_throttled=is_throttled)),
            clock_megahertz=self._megahertz(index) if is_flagged else None,
        )

    def set_limit(self, device: str, watts: int) -> None:
        """Accept a limit."""
        index = self._index[device]
        self._requested[index] = watts
        self.writes_total += 1
        self._world.after(H100.settle_seconds, self.limits_watts.__setitem__, index, watts)

    def _megahertz(self, index: int) -> int | None:
        """Return a throttled GPU's SM clock. A demand trace has none."""
        return None

    def _reading(self, index: int, limit: EnforcedLimit) -> GpuReading:
        return GpuReading(
            identity=GpuIdentity(uuid=limit.device, index=index, name=H100.name, vendor="nvidia"),
            power_instant_watts=limit.draw_watts if self.reports_draw else None,
            power_limit_min_watts=H100.limit_min_watts,
            power_limit_max_watts=H100.limit_max_watts,
            throttle_reasons=(SW_POWER_CAP,) if limit.is_held_back else (),
            processes=(_PROCESS,) if self.has_process(index) else (),
        )

    def snapshot(self, now: float) -> Snapshot:
        """Return what the telemetry collectors would read."""
        readings = list(map(self.enforced, self._index))
        gpus = tuple(
            GpuState(
                uuid=limit.device,
                is_up=True,
                age_seconds=_SNAPSHOT_AGE_SECONDS,
                reading=self._reading(at, limit),
            )
            for at, limit in enumerate(readings)
        )
        meter = NodePower(
            power_watts=self._meter.read(self.inlet_watts(), self._world.now),
            source="simulated",
            is_estimated=False,
            age_seconds=_SNAPSHOT_AGE_SECONDS,
        )
        power = PowerState(node=meter if self.has_meter else None)
        return Snapshot(taken_at_seconds=now, sequence=0, gpus=gpus, power=power)


class TraceNode(CappingNode):
    """An agent that has to estimate its demand."""

    _settle_seconds = SETTLE_SECONDS
    gpus: TraceGpus
    _meter_history = MeterHistory()
    _left_cap_watts: int | None = None
    serving_reserve: Reserve = AUTO
    _rest_watts: int | None = None
    """The node's `power_rest_watts`."""
    exchange_state: Callable[[NodeState], RackSample | None] | None = None
    """In a rack with a meter: gossips this node's state, and returns its view of the rack."""

    @property
    def draw_watts(self) -> float | None:
        """The draw that the agent would gossip."""
        estimator = self._link.estimator
        return None if estimator is None else estimator.draw.watts

    @property
    def feedback_source(self) -> str | None:
        """The source of the agent's estimate of its draw."""
        estimator = self._link.estimator
        return None if estimator is None else estimator.tracker.feedback_source

    def calibrate(self, rest_watts: int | None) -> None:
        """Set the node's reserve, as a calibration would."""
        self._rest_watts = rest_watts

    def _exit(self) -> None:
        """Leave the meter's readings to the next agent."""
        assert self._link.estimator is not None
        self._meter_history = history_of(self._link.estimator.tracker.meter, _BOOT_ID)
        self._is_same_boot = True
        self._left_cap_watts = self._link.actuator.view(self.now).in_force_watts
        self.stop()

    def _attach(self, power: RackPower, actuator: Actuator) -> None:
        # A real agent polls its devices before it hears a peer. This one would choose a cap first.
        if self._left_cap_watts is not None:
            power.resume_cap(self._left_cap_watts)
        self._left_cap_watts = None
        super()._attach(power, actuator)

    def push_wants(self) -> None:
        """Do nothing: the estimator reports the demand."""

    def _read_own_meter(self) -> None:
        """Do nothing: snapshots carry the meter."""

    def _make_writer(self) -> VirtualWriter:
        devices = PowerDevices(settle_seconds=SETTLE_SECONDS, rest_watts=self._rest_watts)
        return VirtualWriter(self.gpus, devices, self._chance, lambda: self.now)

    def _start_controllers(self, link: CapLink) -> None:
        link.estimator = NodeDemandEstimator()
        tracker = link.estimator.tracker
        if resume(tracker, self._meter_history, _BOOT_ID, self.now):
            adopt(tracker, replayed(self._meter_history))
        self._meter_history = MeterHistory()
        link.estimator.power_class = lambda: (1, self.gang)
        self._resume(self._tick(link))

    async def _tick(self, link: CapLink) -> None:
        await virtual_sleep(self._chance.uniform(0, _SNAPSHOT_SECONDS))
        while True:
            snapshot = self.gpus.snapshot(self.now)
            await virtual_sleep(_SNAPSHOT_AGE_SECONDS)
            self._apply_limits()
            if snapshot.app.endpoints or self.serving_reserve != AUTO:
                workloads = list_workloads(snapshot, ())
                draws = link.writer.devices.draws
                draws.set_reserves(plan_reserves(snapshot, workloads, self.serving_reserve))
                draws.set_short_holds(short_hold_gpus(snapshot, workloads, self.serving_reserve))
            if self.exchange_state is not None and link.estimator is not None:
                link.estimator.tracker.rack_sample = self.exchange_state(self._state(snapshot))
            self.alarms += link.observe(snapshot)
            await virtual_sleep(_SNAPSHOT_SECONDS - _SNAPSHOT_AGE_SECONDS)

    def _state(self, snapshot: Snapshot) -> NodeState:
        """Return the power fields of the state that the agent would gossip."""
        assert self._link.estimator is not None
        state = digest(snapshot, agent_version="", loop_lag_seconds=None)
        draw = self._link.estimator.draw
        state = replace(state, power_highest_watts=float(self._link.writer.devices.highest_watts))
        if draw.age_seconds is None:
            return state
        return replace(
            state,
            power_draw_watts=draw.watts,
            power_draw_source=draw.source,
            is_power_draw_estimated=draw.is_estimated,
        )

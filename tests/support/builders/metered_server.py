"""A capped server whose meter and GPUs feed the agent's estimate of its draw."""

import random

from cluster.base.structs import replace
from esnode.drivers.simulated.sensors import Fans, SimulatedMeter, parse_sensors
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.model.readings.snapshot import GpuState, NodePower, PowerState, Snapshot
from esnode.power.measure.snapshot_loads import device_loads
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.draw_feedback import NodeDrawTracker

NAMES = ("gpu0", "gpu1", "gpu2", "gpu3")
LIMIT_WATTS, IDLE_WATTS = 340, 70
CONFIGURED_WATTS, TRUE_WATTS = 600, 1200
LEARNED_WATTS = 0.96 * TRUE_WATTS
"""The least draw that the agent must learn for the server's fans and CPUs.

It is a little below the true draw, because the meter has 1% of noise.
"""


class MeteredServer:
    """A simulated server with four power-capped GPUs. Under load, its fans draw `TRUE_WATTS`."""

    def __init__(self, sensors="realistic", *, rest_watts=CONFIGURED_WATTS, fans_ratio=0.0, seed=1):
        self.meter = SimulatedMeter(parse_sensors(sensors), random.Random(seed))
        self._fans = Fans(parse_sensors(sensors))
        self.other_watts, self.fans_ratio, self.now = TRUE_WATTS, fans_ratio, 0
        self.has_meter, self.meter_source = True, "dcmi"
        self.is_frozen, self.lost, self.shown_watts = False, (), 0.0
        self.wrong_watts = 0
        """If not 0, the meter shows about this much, whatever the server draws."""
        self.limit_watts, self.idle_gpus = LIMIT_WATTS, ()
        self._rest_watts = rest_watts
        self._start_agent()
        self.sources = []
        for seconds, watts in ((40, IDLE_WATTS), (33, LIMIT_WATTS), (37, IDLE_WATTS)):
            self.run(seconds, watts)
        self.run(150)

    def _start_agent(self, learned=None):
        self.devices = PowerDevices(settle_seconds=2.0, rest_watts=self._rest_watts)
        if learned:
            self.devices.node_chassis.inherit_reserve(learned)
        self.devices.record_discovery(
            LimitRange(device=name, kind="gpu", minimum_watts=200, maximum_watts=700)
            for name in NAMES
        )
        for name in NAMES:
            self.devices.external_writers.record_write(name, LIMIT_WATTS, 0.0)
        self.tracker = NodeDrawTracker()

    def crash(self):
        """Replace the agent with one that knows only what is stored at once."""
        held_values = self.tracker.meter.held_values
        self._start_agent(self.devices.node_chassis.learned_reserve())
        self.tracker.meter.inherit(held_values)

    @property
    def reserve_watts(self):
        return self.devices.chassis.rest_watts

    def poll(self, **limits):
        polled = dict.fromkeys(NAMES, self.limit_watts) | dict.fromkeys(self.lost) | limits
        self.devices.record_poll(
            [
                EnforcedLimit(device=name, enforced_watts=watts, requested_watts=watts)
                for name, watts in polled.items()
            ],
            self.now,
        )

    def run(self, seconds, gpu_watts=LIMIT_WATTS):
        for _ in range(seconds):
            self.now += 1
            self.poll()
            working = [name for name in NAMES if name not in self.lost]
            draws = {name: IDLE_WATTS if name in self.idle_gpus else gpu_watts for name in NAMES}
            fans_watts = self.other_watts - self.fans_ratio * (
                4 * LIMIT_WATTS - sum(draws.values())
            )
            fans_watts = self._fans.draw_watts(fans_watts, self.now)
            true_watts = (sum(draws[name] for name in working) + fans_watts) / 0.92
            reading_watts = self.meter.read(true_watts, self.now)
            if not self.is_frozen:
                self.shown_watts = reading_watts
            shown_watts = self.wrong_watts + self.now % 7 if self.wrong_watts else self.shown_watts
            snapshot = snapshot_of(
                {name: draws[name] for name in working}, shown_watts, self.limit_watts
            )
            meter = replace(snapshot.power.node, source=self.meter_source)
            snapshot = replace(snapshot, power=PowerState(node=meter if self.has_meter else None))
            self.devices.record_loads(device_loads(snapshot), self.now)
            self.draw = self.tracker.observe(snapshot, self.devices, is_settled=False, now=self.now)
            self.sources.append(self.tracker.feedback_source)

    def burst(self, count):
        for _ in range(count):
            self.run(7, IDLE_WATTS)
            self.run(16)

    def raise_often(self, count):
        for _ in range(count):
            self.poll(gpu0=LIMIT_WATTS + 10)
            self.run(15)


def snapshot_of(draws, meter_watts, limit_watts):
    gpus = tuple(
        GpuState(
            uuid=name,
            is_up=True,
            age_seconds=0.0,
            reading=GpuReading(
                identity=GpuIdentity(uuid=name, index=index, name="H100", vendor="nvidia"),
                power_instant_watts=gpu_watts,
                power_limit_enforced_watts=limit_watts,
                power_limit_min_watts=200,
                power_limit_max_watts=700,
            ),
        )
        for index, (name, gpu_watts) in enumerate(draws.items())
    )
    meter = NodePower(power_watts=meter_watts, source="dcmi", is_estimated=False, age_seconds=0.0)
    return Snapshot(taken_at_seconds=0.0, sequence=0, gpus=gpus, power=PowerState(node=meter))

"""The devices' total limit stays within the cap, however their drivers delay or fail."""

import random
from dataclasses import dataclass, field

from hypothesis import given, settings
from hypothesis import strategies as st

from esnode.model.readings.limits import (
    EnforcedLimit,
    Limit,
    LimitOutcome,
    LimitRange,
    LimitRefused,
    LimitWritten,
)
from esnode.power.measure.device_draws import DeviceLoad
from esnode.power.measure.supply import Efficiency
from esnode.power.plan.device_limits import PowerDevices
from tests.support.examples import examples

SETTLE_SECONDS = 2.0
REST_WATTS = 100
LOWEST_WATTS = 200
STEP_SECONDS = 0.05


@dataclass
class Gpu:
    """A device's history of enforced limits, and a write that its driver has yet to apply."""

    limits: list[tuple[float, int]] = field(default_factory=lambda: [(-10.0, LOWEST_WATTS)])
    coming: tuple[float, int] | None = None

    def apply_due_write(self, now: float) -> None:
        if self.coming is not None and self.coming[0] <= now:
            self.limits.append(self.coming)
            self.coming = None

    def may_draw_watts(self, now: float) -> int:
        """Return the GPU's highest power limit of the last seconds, at which it may still draw."""
        ends = [at for at, _ in self.limits[1:]] + [now + 1.0]
        showing = zip(self.limits, ends, strict=True)
        return max(watts for (_, watts), end in showing if end > now - SETTLE_SECONDS)


class Machine:
    """Devices whose drivers are slow, hang, or do not report the enforced limit."""

    def __init__(self, rng: random.Random) -> None:
        self.rng, self.now = rng, 0.0
        self.gpus = {f"gpu{place}": Gpu() for place in range(rng.randint(2, 4))}
        self.cap_watts = REST_WATTS + rng.randint(250, 600) * len(self.gpus)
        self.devices = PowerDevices(
            settle_seconds=SETTLE_SECONDS,
            rest_watts=REST_WATTS,
            efficiency=Efficiency(points=((0, 1.0),)),
        )
        self.devices.record_discovery(
            LimitRange(device=name, kind="gpu", minimum_watts=LOWEST_WATTS, maximum_watts=700)
            for name in self.gpus
        )
        self.record_poll()
        self.devices.cap_watts = self.cap_watts

    def wait(self, seconds: float) -> None:
        end = self.now + seconds
        while self.now < end:
            self.now = min(end, self.now + STEP_SECONDS)
            for gpu in self.gpus.values():
                gpu.apply_due_write(self.now)
            together = REST_WATTS + sum(one.may_draw_watts(self.now) for one in self.gpus.values())
            assert together <= self.cap_watts

    def record_poll(self) -> None:
        seen = []
        for name, gpu in self.gpus.items():
            is_silent = gpu.coming is not None or (self.now > 0.0 and self.rng.random() < 0.08)
            watts = None if is_silent else gpu.limits[-1][1]
            seen.append(EnforcedLimit(device=name, enforced_watts=watts, requested_watts=watts))
        self.devices.record_poll(seen, self.now)

    def write(self) -> None:
        plan = self.devices.plan(self.now)
        self.devices.record_request(plan, self.now)
        seconds = self.rng.choice((0.02, 0.1, 0.3, 1.0, 2.0))
        outcomes = [self._order(one, seconds) for one in plan]
        self.wait(seconds if plan else 0.0)
        self.devices.record_outcomes(outcomes, self.now)

    def _order(self, limit: Limit, seconds: float) -> LimitOutcome:
        gpu, watts = self.gpus[limit.device], limit.watts
        if gpu.coming is None and self.rng.random() > 0.08:
            gpu.coming = (self.now + self.rng.uniform(0.0, seconds), watts)
            return LimitWritten(
                device=limit.device, asked_watts=watts, before_watts=None, enforced_watts=watts
            )
        gpu.coming = gpu.coming or (self.now + seconds + self.rng.uniform(0.0, 3.0), watts)
        return LimitRefused(
            device=limit.device, asked_watts=watts, enforced_watts=None, reason="no answer"
        )

    def work(self) -> None:
        draws = self.rng.choices((80.0, 300.0, 650.0), k=len(self.gpus))
        loads = {
            name: DeviceLoad(draw_watts=watts, is_capped=None)
            for name, watts in zip(self.gpus, draws, strict=True)
        }
        self.devices.record_loads(loads, self.now)


@settings(max_examples=examples(40), deadline=None)
@given(st.integers(0, 2**32))
def test_cap_holds_while_device_limits_are_redistributed(seed: int) -> None:
    machine = Machine(random.Random(seed))
    for _ in range(150):
        machine.wait(machine.rng.uniform(0.05, 0.4))
        if machine.rng.random() < 0.1:
            machine.work()
        machine.record_poll()
        if machine.rng.random() < 0.5:
            machine.write()


def test_raise_leaves_room_for_a_device_that_cannot_be_limited() -> None:
    """One of a node's devices, here a CPU, refuses all power limits, so it may draw its maximum.

    When watts move between two GPUs, the node's total must stay within its cap despite that device.
    """
    devices = PowerDevices(
        settle_seconds=SETTLE_SECONDS,
        rest_watts=REST_WATTS,
        efficiency=Efficiency(points=((0, 1.0),)),
    )
    limits = {"idle": 600, "busy": 200, "locked": 300}
    devices.record_discovery(
        [
            LimitRange(device="idle", kind="gpu", minimum_watts=200, maximum_watts=700),
            LimitRange(device="busy", kind="gpu", minimum_watts=200, maximum_watts=700),
            LimitRange(device="locked", kind="cpu", minimum_watts=100, maximum_watts=300),
        ]
    )
    devices.record_poll(
        [
            EnforcedLimit(device=name, enforced_watts=watts, requested_watts=watts)
            for name, watts in limits.items()
        ],
        0.0,
    )
    refusal = LimitRefused(device="locked", asked_watts=299, enforced_watts=300, reason="locked")
    devices.record_outcomes([refusal], 0.0)
    devices.cap_watts = REST_WATTS + sum(limits.values())

    planned = {limit.device: limit.watts for limit in devices.plan(10.0)}

    assert planned["idle"] < 600
    assert planned.get("busy", 200) == 200

"""An idle inference server keeps a high GPU limit, so that it is ready for a burst of requests.

Tests how that changes the GPU's power demand, its limit, and the predicted capacity of the rack.
"""

import pytest

from cluster.base.structs import replace
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.power.budgets.explanation import explain_devices
from esnode.power.enforce.setter.messages import LimitsRead, decode_reply, encode_reply
from esnode.power.forecast.model import DemandStep, GpuDemand, NodeDemand, predict
from esnode.power.measure.demand.serving_reserve import ReserveRequest
from esnode.power.measure.device_draws import DeviceLoad
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.split import split

IDLE, DECODE, PREFILL = (120, False, None), (270, True, 1820), (270, True, 970)
"""GPU readings as (draw, is throttled, SM clock), at a limit of 270 W."""


class Node:
    def __init__(self, *reserves):
        self.devices, self.now = PowerDevices(settle_seconds=1, rest_watts=0), 0.0
        self.names = [f"g{at}" for at in range(len(reserves))]
        self.devices.record_discovery(
            LimitRange(device=name, kind="gpu", minimum_watts=200, maximum_watts=700)
            for name in self.names
        )
        load = DeviceLoad(draw_watts=None, is_capped=None, clock_max_hertz=1980e6)
        self.devices.record_loads(dict.fromkeys(self.names, load), 0.0)
        self.devices.draws.set_reserves(
            {
                name: ReserveRequest(reason="test", watts=None if size == "on" else size)
                for name, size in zip(self.names, reserves, strict=True)
                if size
            }
        )

    def run(self, seconds, *loads):
        for _ in range(round(5 * seconds)):
            self.now += 0.2
            polls = (
                EnforcedLimit(
                    device=name, enforced_watts=270, requested_watts=270, draw_watts=draw,
                    is_held_back=is_throttled, clock_megahertz=clock,
                )
                for name, (draw, is_throttled, clock) in zip(self.names, loads, strict=True)
            )  # fmt: skip
            self.devices.draws.record_poll(polls, self.now)
        return self

    def limits(self, total_watts):
        chassis = self.devices.chassis
        cap = chassis.inlet_watts(total_watts + chassis.rest_watts)
        return [limit.watts for limit in split(cap, self.devices.parts(), chassis)]


@pytest.mark.parametrize(
    ("size", "total", "expected"),
    [(None, 680, 200), ("on", 680, 340), (330, 680, 330), (600, 680, 340), ("on", 480, 240)],
)
def test_idle_gpu_keeps_its_reserve_but_never_outbids_a_busy_one(size, total, expected):
    limits = Node(size, None).run(20, IDLE, PREFILL).limits(total)

    assert limits == pytest.approx([expected, total - expected], abs=3)
    assert sum(limits) <= total


def test_reserve_outlasts_the_hold():
    assert Node("on", None).run(400, IDLE, PREFILL).limits(800) == [400, 400]


@pytest.mark.parametrize("megahertz", [1000, None])
def test_decode_worker_yields_to_prefill_unless_its_clock_is_low_or_unknown(megahertz):
    node = Node("on", "on")
    request = ReserveRequest(reason="test")
    node.devices.draws.set_reserves({"g0": replace(request, is_decode_only=True), "g1": request})

    assert node.run(20, DECODE, PREFILL).limits(900) == [245, 655]
    assert node.run(1, (270, True, megahertz), PREFILL).limits(900) == [450, 450]


@pytest.mark.parametrize("module", ["", "serial"])
def test_helper_reply_carries_the_clock(module):
    limit = EnforcedLimit(
        device="g", enforced_watts=1, requested_watts=1, module=module, clock_megahertz=990
    )
    reply = LimitsRead(limits=(limit,), absent=())

    assert decode_reply(encode_reply(reply)) == reply


def test_explanation_groups_gpus_and_says_when_a_reserve_is_not_met():
    reserve = {"watts": 280, "burst_watts": None, "reason": "job chat"}
    devices = [
        {"kind": "gpu", "index": at, "limit_watts": watts, "serving_reserve": reserve}
        for at, watts in enumerate((280, 300, 240))
    ]

    met, unmet = explain_devices({"devices": devices})

    assert met.startswith("GPU 0, 1: serving reserve of 280 W each, for job chat.")
    assert unmet.endswith("a reserve gets no more than a busy GPU would.")


def test_explanation_shows_an_unsized_reserve_and_the_gpu_that_pays():
    gpu = {"kind": "gpu", "held_by": "budget", "maximum_watts": 700}
    reserve = {"watts": 280, "burst_watts": 700, "reason": "job chat"}
    devices = [
        gpu | {"index": 0, "limit_watts": 429, "draw_watts": 120, "serving_reserve": reserve},
        gpu | {"index": 1, "limit_watts": 525, "draw_watts": 520},
        gpu | {"index": 2, "limit_watts": 200, "draw_watts": 70},
    ]

    serving, busy = explain_devices({"devices": devices})

    assert "as much as a busy GPU gets" in serving
    assert busy == "GPU 1: capped, and cannot use the power that the serving GPUs hold."


def test_capacity_model_takes_the_reserve_from_the_busy_gpus():
    idle, busy = (
        GpuDemand(lowest_watts=200, highest_watts=700, steps=(DemandStep(watts, watts),))
        for watts in (120, 700)
    )
    server = replace(idle, reserve_watts=300, peak_reserve_watts=700)

    def busy_watts(gpu, *metered):
        node = NodeDemand(floor_watts=400, lowest_watts=400, highest_watts=1400, gpus=(gpu, busy))
        return predict([node], 400, *metered).gpu_watts

    assert [busy_watts(idle), busy_watts(server), busy_watts(server, 5000)] == [600, 500, 400]

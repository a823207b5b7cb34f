"""Tests power caps on very large servers.

Superchips such as Grace Hopper have one power limit for CPU and GPU together. For GPUs above 700 W,
more watts are set aside by default for fans and CPUs.
"""

import pytest

from cluster.base.structs import replace
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.power.enforce.setter import LimitsRead
from esnode.power.enforce.setter.messages import decode_reply, encode_reply
from esnode.power.plan.device_limits import PowerDevices


def node(count, highest, *, cpus=0, rest_watts=None):
    devices = PowerDevices(settle_seconds=2, rest_watts=rest_watts)
    ranges = [("gpu", index, 200, highest) for index in range(count)]
    ranges += [("cpu", index, 175, 350) for index in range(cpus)]
    devices.record_discovery(
        LimitRange(device=f"{kind}{index}", kind=kind, minimum_watts=low, maximum_watts=high)
        for kind, index, low, high in ranges
    )
    return devices


def poll(devices, watts, module_watts, *, gpus_per_module=1, now=0):
    limits = tuple(
        EnforcedLimit(
            device=f"gpu{index}",
            enforced_watts=watts,
            requested_watts=watts,
            module=f"serial{index // gpus_per_module}",
            module_watts=module_watts,
        )
        for index in range(4)
    )
    devices.record_poll(decode_reply(encode_reply(LimitsRead(limits=limits))).limits, now)


@pytest.mark.parametrize(
    ("highest", "module_watts", "gpus_per_module", "expected"),
    [(900, 660, 1, 3740), (1200, 2500, 2, 6305)],
    ids=["GH200", "GB200"],
)
def test_cap_that_covers_the_modules_throttles_nothing(
    highest, module_watts, gpus_per_module, expected
):
    devices = node(4, highest)
    poll(devices, highest, module_watts, gpus_per_module=gpus_per_module)
    assert devices.highest_watts == devices.in_force_watts == expected
    devices.cap_watts = expected
    assert {limit.watts for limit in devices.plan(10)} == {min(highest, module_watts)}

    devices.cap_watts = expected - 100
    load_watts = sum(limit.watts for limit in devices.plan(10)) + 1400
    assert load_watts <= 0.92 * devices.cap_watts


@pytest.mark.parametrize("module_watts", [1000, None])
def test_raised_or_unreadable_module_limit_no_longer_bounds_the_node(module_watts):
    devices = node(4, 900)
    poll(devices, 900, 660)
    devices.cap_watts = devices.highest_watts
    poll(devices, 900, module_watts, now=1)
    assert devices.in_force_watts > devices.cap_watts
    assert sum(limit.watts for limit in devices.plan(10)) + 1400 <= 0.92 * devices.cap_watts


def test_configured_reserve_is_all_outside_the_modules():
    devices = node(4, 900, rest_watts=1040)
    poll(devices, 900, 660)
    assert devices.highest_watts == (4 * 660 + 1040) / 0.92


def test_default_reserve_covers_a_dgx_b200_and_is_unchanged_at_700_watts():
    assert 14_300 <= node(8, 1000, cpus=2).highest_watts <= 14_500
    assert node(8, 700, cpus=2).highest_watts == 9674
    assert node(8, 1000, rest_watts=2000).chassis.rest_watts == 2000


def test_floor_of_an_earlier_release_keeps_the_earlier_reserve():
    devices = node(8, 1000)
    scaled_floor, earlier_floor = devices.lowest_watts, node(8, 700).lowest_watts
    devices.set_policy(replace(devices.policy, slot_floor_watts=earlier_floor))
    assert (devices.lowest_watts, devices.needed_floor_watts) == (earlier_floor, scaled_floor)
    devices.set_policy(replace(devices.policy, slot_floor_watts=scaled_floor))
    assert (devices.lowest_watts, devices.needed_floor_watts) == (scaled_floor, None)

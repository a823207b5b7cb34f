"""While `cluster freeze` is in force, a node gives all its GPUs equal power limits."""

import random

from esnode.model.readings.limits import LimitRange
from esnode.power.measure.supply import Chassis, Efficiency
from esnode.power.plan.split import NodePart, split_equally

CHASSIS = Chassis(rest_watts=500, efficiency=Efficiency(points=((0, 1.0),)))


def limits(cap_watts, allowed_watts):
    parts = [
        NodePart(
            range=LimitRange(
                device=str(at),
                kind="gpu",
                minimum_watts=200,
                maximum_watts=watts,
                default_watts=700,
            ),
            demand_watts=200 + 100 * at,
            is_settable=True,
            enforced_watts=405,
        )
        for at, watts in enumerate(allowed_watts)
    ]
    highest = {part.range.device: 700 for part in parts}
    return [one.watts for one in split_equally(cap_watts, parts, CHASSIS, highest)]


def test_devices_get_one_limit_without_a_deadband_or_a_remainder():
    assert limits(500 + 3 * 400 + 2, [700] * 3) == [400] * 3


def test_claim_on_one_device_does_not_raise_the_others():
    assert limits(500 + 3 * 400, [700, 250, 700]) == [400, 250, 400]


def test_limits_stay_within_their_ranges_and_any_cap_above_the_floor():
    rng = random.Random(1)
    for _ in range(300):
        allowed = [rng.randint(200, 700) for _ in range(rng.randint(1, 8))]
        cap_watts = rng.randint(0, 7000)

        found = limits(cap_watts, allowed)

        assert all(200 <= watts <= most for watts, most in zip(found, allowed, strict=True))
        assert sum(found) <= max(cap_watts - 500, 200 * len(allowed))

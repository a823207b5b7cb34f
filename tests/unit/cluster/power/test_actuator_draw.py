"""A node's hardware may accept a cap and still draw more.

The rack must then count the higher draw.
"""

from cluster.power.actuator import (
    NONCOMPLIANCE_SECONDS,
    POLL_AGE_SECONDS_MAX,
    GateClosed,
    GateOpened,
    HardwareRefused,
)
from tests.support.harness.power.actuator_bench import SETTLE, poll_until, settled


def test_draw_above_cap_raises_the_bound_until_it_falls() -> None:
    actuator = settled(1000)
    actuator.set_target(600, 10.0)
    actuator.handle_write_result(600, 10.1)
    poll_until(actuator, 600, 10.1 + SETTLE)
    settled_bound = actuator.bound_watts(10.1 + SETTLE)

    actuator.handle_poll(600, 12.3, drawn_watts=900)
    drawn_bound = actuator.bound_watts(12.3)
    actuator.handle_poll(600, 12.5)

    assert (settled_bound, drawn_bound, actuator.bound_watts(12.5)) == (600, 900, 600)


def test_sustained_draw_above_cap_marks_refusing_and_closes_the_gate() -> None:
    actuator = settled(1000)
    actuator.set_target(600, 10.0)
    effects = actuator.handle_write_result(600, 10.1)
    at = 10.1 + SETTLE
    while at < 10.1 + SETTLE + NONCOMPLIANCE_SECONDS + POLL_AGE_SECONDS_MAX:
        effects += actuator.handle_poll(600, at, drawn_watts=900)
        at += 0.2
    was_refusing = actuator.is_refusing
    back = actuator.handle_poll(600, at)

    assert [one for one in effects if isinstance(one, HardwareRefused | GateClosed)] == [
        HardwareRefused(wanted_watts=600, in_force_watts=900),
        GateClosed(reason="the hardware draws more than the power cap it reports"),
    ]
    assert was_refusing
    assert back == [GateOpened()]
    assert not actuator.is_refusing

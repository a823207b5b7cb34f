"""A device may apply a new power limit late, or without answering the request.

The agent must still know whether it set that limit itself, and from which time the limit holds.
"""

import pytest

from esnode.model.readings.limits import EnforcedLimit, Limit, LimitRefused, LimitWritten
from esnode.power.plan.external_writers import ExternallyLowered
from tests.support.fakes.limited_machines import BUSY, IDLE, Machine


def test_delayed_limit_settles_from_the_write_reply() -> None:
    machine = Machine()
    machine.devices.cap_watts = 900
    plan = machine.devices.plan(10.0)
    machine.devices.record_request(plan, 10.0)
    late = [
        LimitWritten(device=one.device, asked_watts=one.watts, before_watts=700, enforced_watts=700)
        for one in plan
    ]
    machine.devices.record_outcomes(late, 10.1)
    machine.in_force = {one.device: one.watts for one in plan}
    machine.see(11.0)

    assert machine.devices.lowered_seconds == 10.1


def test_slow_decrease_settles_from_the_drivers_reply() -> None:
    machine = Machine()
    machine.devices.cap_watts = 1000
    machine.write(10.0)
    machine.devices.record_loads({"gpu0": BUSY, "gpu1": IDLE}, 15.0)
    (lowering,) = machine.devices.plan(20.0)
    machine.devices.record_request([lowering], 20.0)
    taken = LimitWritten(device="gpu1", asked_watts=200, before_watts=450, enforced_watts=200)
    machine.devices.record_outcomes([taken], 23.0)  # the limit may have been applied only now

    assert machine.devices.plan(24.9) == ()
    assert machine.devices.plan(25.1) == (Limit(device="gpu0", watts=700),)


@pytest.mark.parametrize("is_refusal_received", [False, True])
def test_unacknowledged_write_is_recognized_as_own(is_refusal_received: bool) -> None:
    """The agent recognizes a limit as its own even if the write was never acknowledged.

    A write can still apply after its caller has timed out or was cancelled.
    """
    machine = Machine()
    machine.devices.cap_watts = 1300
    machine.write(10.0)
    machine.devices.cap_watts = 700
    lowerings = machine.devices.plan(20.0)
    machine.devices.record_request(lowerings, 20.0)
    if is_refusal_received:
        silent = [
            LimitRefused(
                device=one.device, asked_watts=one.watts, enforced_watts=None, reason="hangs"
            )
            for one in lowerings
        ]
        machine.devices.record_outcomes(silent, 22.0)
    machine.in_force |= {one.device: one.watts for one in lowerings}

    assert machine.see(30.0) == ()
    assert machine.devices.lowered_seconds == 30.0  # the settling time starts at that reading
    machine.devices.cap_watts = 1300

    assert machine.write(40.0) == {"gpu0": 600, "gpu1": 600}
    assert {one.set_by for one in machine.devices.views()} == {"esnode"}


def test_refused_limit_later_set_externally_is_external() -> None:
    machine = Machine()
    machine.devices.cap_watts = 1300
    machine.write(10.0)
    machine.devices.cap_watts = 700
    lowerings = machine.devices.plan(20.0)
    machine.devices.record_request(lowerings, 20.0)
    refused = [
        LimitRefused(device=one.device, asked_watts=one.watts, enforced_watts=600, reason="no")
        for one in lowerings
    ]
    machine.devices.record_outcomes(refused, 20.0)
    machine.in_force["gpu0"] = lowerings[0].watts

    assert [type(one) for one in machine.see(30.0)] == [ExternallyLowered]


def test_unreadable_device_is_not_raised_before_others_settle() -> None:
    """One GPU's limit cannot be read, and watts are to move to it from another GPU.

    It is raised only after the other GPU's draw has had time to fall, although the agent already
    counts it at its maximum.
    """
    machine = Machine()
    machine.devices.cap_watts = 1000
    machine.write(0.0)
    unknown = EnforcedLimit(device="gpu1", enforced_watts=None, requested_watts=None)
    machine.devices.record_poll([unknown], 20.0)
    machine.see(20.5)
    machine.devices.record_loads({"gpu0": IDLE, "gpu1": BUSY}, 21.0)

    assert machine.write(21.0) == {"gpu0": 200}
    assert machine.devices.is_raise_waiting
    assert machine.write(23.1) == {"gpu1": 700}


def test_unreadable_device_is_not_raised_after_a_reduction_that_timed_out() -> None:
    machine = Machine()
    machine.devices.cap_watts = 1000
    machine.write(0.0)
    timed_out = LimitRefused(device="gpu1", asked_watts=300, enforced_watts=None, reason="timeout")
    machine.devices.record_outcomes([timed_out], 10.0)
    machine.devices.cap_watts = 800
    machine.devices.record_loads({"gpu0": IDLE, "gpu1": BUSY}, 20.0)

    assert machine.write(20.0) == {"gpu0": 200, "gpu1": 300}


def test_unreadable_device_is_set_no_higher_than_its_own_last_limit() -> None:
    """One GPU's limit cannot be read, so the agent writes it again.

    At first, it writes no more than the GPU's previous limit. A higher one must wait until another
    GPU's draw has had time to fall.
    """
    machine = Machine()
    machine.devices.cap_watts = 1000
    machine.write(0.0)
    machine.devices.record_loads({"gpu0": IDLE, "gpu1": BUSY}, 20.0)
    unknown = EnforcedLimit(device="gpu1", enforced_watts=None, requested_watts=None)
    machine.devices.record_poll([unknown], 20.0)

    assert machine.write(20.0) == {"gpu0": 200, "gpu1": 450}
    assert machine.write(22.1) == {"gpu1": 700}

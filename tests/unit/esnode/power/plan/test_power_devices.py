"""When the agent reports a cap as in force, the node's devices cannot draw more than that cap.

That also holds while their limits are being changed.
"""

import pytest

from esnode.model.readings.limits import (
    EnforcedLimit,
    Limit,
    LimitRefused,
    LimitWritten,
)
from esnode.power.plan.arbiter import ClaimSource, LimitClaim
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.external_writers import ExternallyRaised, LimitContested
from tests.support.fakes.limited_machines import (
    BUSY,
    EXACT,
    IDLE,
    Machine,
    limits_of,
)


def test_without_a_cap_device_limits_bound_the_draw() -> None:
    assert Machine().devices.in_force_watts == 1500
    assert Machine().devices.plan(1.0) == ()


def test_cap_is_in_force_once_split_limits_are_below_it() -> None:
    machine = Machine()
    machine.devices.cap_watts = 1001

    written = machine.write(10.0)

    assert written == {"gpu0": 451, "gpu1": 450}
    assert machine.devices.in_force_watts == 1001


def test_old_limit_counts_until_the_decrease_applies() -> None:
    machine = Machine()
    machine.devices.cap_watts = 900
    plan = machine.devices.plan(10.0)
    machine.devices.record_request(plan, 10.0)

    assert machine.devices.in_force_watts == 1500


def test_a_device_is_raised_only_once_the_other_has_settled_lower() -> None:
    machine = Machine()
    machine.devices.cap_watts = 1000
    machine.write(10.0)
    machine.devices.record_loads({"gpu0": BUSY, "gpu1": IDLE}, 15.0)

    first = machine.write(20.0)
    waiting = machine.devices.is_raise_waiting
    early = machine.write(21.9)
    late = machine.write(22.1)

    assert first == {"gpu1": 200}
    assert waiting
    assert early == {}
    assert late == {"gpu0": 700}
    assert not machine.devices.is_raise_waiting


def test_raise_that_fits_under_the_cap_is_immediate() -> None:
    machine = Machine()
    machine.devices.cap_watts = 700
    machine.write(10.0)
    machine.devices.cap_watts = 1100

    written = machine.write(20.0)

    assert written == {"gpu0": 500, "gpu1": 500}
    assert machine.devices.in_force_watts == 1100


def test_an_unknown_limit_makes_the_whole_cap_unknown_and_is_written() -> None:
    machine = Machine()
    machine.devices.cap_watts = 1000
    machine.devices.record_poll(
        [EnforcedLimit(device="gpu0", enforced_watts=None, requested_watts=None)], 1.0
    )

    assert machine.devices.in_force_watts is None
    assert "gpu0" in {limit.device for limit in machine.devices.plan(2.0)}


def test_a_processor_that_refuses_counts_at_its_maximum() -> None:
    machine = Machine("gpu", "cpu")
    machine.devices.cap_watts = 1000
    machine.devices.record_outcomes(
        [LimitRefused(device="cpu1", asked_watts=300, enforced_watts=400, reason="locked")], 1.0
    )

    written = machine.write(10.0)

    assert written == {"gpu0": 200}
    assert [one.refusal for one in machine.devices.views()] == ["", "locked"]


def test_processor_with_postponed_write_stays_settable() -> None:
    machine = Machine("gpu", "cpu")
    machine.devices.cap_watts = 1000
    refused = LimitRefused(
        device="cpu1", asked_watts=300, enforced_watts=200, reason="disk full", is_postponed=True
    )

    machine.devices.record_outcomes([refused], 1.0)

    assert all(part.is_settable for part in machine.devices.parts())


def test_repeatedly_raised_device_counts_at_its_observed_limit() -> None:
    machine = Machine()
    machine.devices.cap_watts = 1000
    machine.write(0.0)
    findings: list[object] = []
    for round_ in range(1, 5):
        machine.in_force["gpu0"] = 650
        findings += machine.see(10.0 * round_)
        machine.write(10.0 * round_ + 1)

    assert [type(one) for one in findings] == [
        ExternallyRaised,
        ExternallyRaised,
        ExternallyRaised,
        LimitContested,
    ]
    machine.in_force["gpu0"] = 650
    machine.see(60.0)
    machine.write(61.0)
    assert machine.in_force == {"gpu0": 450, "gpu1": 250}  # the cap holds during the next raise
    assert machine.devices.in_force_watts == 1000
    assert not machine.devices.is_held_above

    machine.devices.cap_watts = 1500
    machine.write(70.0)
    # Not above the limit at which it is counted.
    assert machine.in_force == {"gpu0": 650, "gpu1": 700}


def test_driver_reloads_do_not_count_as_external_writes() -> None:
    machine = Machine()
    machine.devices.cap_watts = 1001
    machine.write(0.0)
    for cycle in range(1, 9):
        now = 100.0 * cycle
        machine.devices.record_poll(
            (
                EnforcedLimit(device=name, enforced_watts=None, requested_watts=None)
                for name in machine.names
            ),
            now,
        )
        machine.in_force = dict.fromkeys(machine.names, 700)
        machine.see(now + 5.0)
        machine.write(now + 5.0)

        assert sum(machine.in_force.values()) == 901

    assert not any(one.is_given_up for one in machine.devices.views())


def test_every_external_raise_is_reverted_by_the_next_write() -> None:
    machine = Machine()
    machine.devices.cap_watts = 1000
    machine.write(0.0)
    for second in range(1, 301):
        if second % 15 == 0:
            machine.in_force = dict.fromkeys(machine.names, 700)
        machine.see(float(second))
        assert machine.devices.in_force_watts == (1000 if second % 15 else 1500)
        machine.write(float(second))
        assert machine.in_force == {"gpu0": 450, "gpu1": 450}

    assert machine.devices.is_held_above
    # These two decide whether the node says that it cannot set limits, or needs a higher floor.
    assert machine.devices.is_any_settable
    assert machine.devices.floor_parts["floor_watts"] == 500
    assert {limit.watts for limit in machine.devices.restored_limits()} == {700}

    for second in range(301, 1000):  # the other program has stopped
        machine.see(float(second))
        machine.write(float(second))

    assert sum(machine.in_force.values()) <= 900
    assert not machine.devices.is_held_above
    assert machine.devices.in_force_watts == 1000


@pytest.mark.parametrize(
    ("rest_watts", "lowest", "highest"),
    [
        pytest.param(300, 700, 1700, id="an operator's figure"),
        pytest.param(None, 1200, 2200, id="200 W, and 300 W for each GPU"),
    ],
)
def test_node_power_range_includes_worst_case_uncapped_load(
    rest_watts: int | None, lowest: int, highest: int
) -> None:
    devices = PowerDevices(settle_seconds=2.0, rest_watts=rest_watts, efficiency=EXACT)
    devices.record_discovery([limits_of("gpu0"), limits_of("gpu1")])

    for second in range(1, 2000):
        devices.rest.observe(
            draw_watts=200.0,
            devices_watts=150.0,
            cap_watts=None,
            efficiency=EXACT,
            now=float(second),
        )

    assert (devices.lowest_watts, devices.highest_watts) == (lowest, highest)


def test_device_view_reports_the_limit_source() -> None:
    machine = Machine()
    before = [one.set_by for one in machine.devices.views()]
    machine.devices.cap_watts = 1000
    machine.write(1.0)
    ours = [one.set_by for one in machine.devices.views()]
    machine.in_force["gpu1"] = 333
    machine.see(10.0)

    assert before == ["default", "default"]
    assert ours == ["esnode", "esnode"]
    assert [one.set_by for one in machine.devices.views()] == ["esnode", "other"]


def test_pending_own_write_is_attributed_to_esnode() -> None:
    machine = Machine()
    machine.devices.cap_watts = 700
    machine.write(1.0)
    machine.devices.cap_watts = 1100
    plan = machine.devices.plan(20.0)
    machine.devices.record_request(plan, 20.0)
    machine.devices.record_outcomes(
        (
            LimitWritten(
                device=one.device, asked_watts=one.watts, before_watts=300, enforced_watts=300
            )
            for one in plan
        ),
        20.0,
    )

    assert [one.set_by for one in machine.devices.views()] == ["esnode", "esnode"]


def test_limits_from_before_a_restart_are_adopted() -> None:
    machine = Machine()
    machine.in_force = {"gpu0": 450, "gpu1": 450}
    machine.see(0.0)
    machine.devices.cap_watts = 1000

    written = machine.write(10.0)

    assert written == machine.in_force
    assert [one.set_by for one in machine.devices.views()] == ["esnode", "esnode"]
    assert machine.write(11.0) == {}


def test_unknown_limit_has_unknown_source() -> None:
    machine = Machine()
    machine.devices.record_poll(
        [EnforcedLimit(device="gpu0", enforced_watts=None, requested_watts=None)], 1.0
    )

    assert [one.set_by for one in machine.devices.views()] == ["unknown", "default"]


class RefusingMachine(Machine):
    """A machine whose first device refuses every raise."""

    def write(self, now: float) -> dict[str, int]:
        plan = self.devices.plan(now)
        self.devices.record_request(plan, now)
        for limit in plan:
            before = self.in_force[limit.device]
            outcome: LimitRefused | LimitWritten
            if limit.device == "gpu0" and limit.watts > before:
                outcome = LimitRefused(
                    device="gpu0", asked_watts=limit.watts, enforced_watts=before, reason="no"
                )
            else:
                self.in_force[limit.device] = limit.watts
                outcome = LimitWritten(
                    device=limit.device,
                    asked_watts=limit.watts,
                    before_watts=before,
                    enforced_watts=limit.watts,
                )
            self.devices.record_outcomes([outcome], now)
        return {limit.device: limit.watts for limit in plan}


def test_watts_refused_by_one_device_go_to_the_others() -> None:
    machine = RefusingMachine()
    machine.devices.cap_watts = 500
    machine.write(1.0)
    machine.devices.cap_watts = 900

    for second in range(10, 20):
        machine.write(float(second))

    assert machine.in_force == {"gpu0": 200, "gpu1": 599}
    assert [one.is_refusing for one in machine.devices.views()] == [True, False]


def test_refusing_device_is_probed_by_one_watt_then_restored() -> None:
    machine = RefusingMachine()
    machine.devices.cap_watts = 500
    machine.write(1.0)
    machine.devices.cap_watts = 900
    for second in range(10, 20):
        machine.write(float(second))

    tried = [machine.write(float(second)) for second in range(20, 50)]
    machine.__class__ = Machine  # the device now accepts raises
    later = [machine.write(float(second)) for second in range(50, 120)]

    assert [one for one in tried if one] == [{"gpu0": 201}] * 3
    assert {"gpu0": 201} in later
    assert machine.in_force == {"gpu0": 400, "gpu1": 400}
    assert not any(one.is_refusing for one in machine.devices.views())


def test_refusing_device_is_retried_when_far_above_its_minimum() -> None:
    machine = RefusingMachine()
    machine.devices.cap_watts = 1000
    machine.write(1.0)
    machine.devices.cap_watts = 1200
    for second in range(10, 20):
        machine.write(float(second))
    machine.__class__ = Machine  # the device now accepts raises
    machine.devices.cap_watts = 1201

    for second in range(20, 60):
        machine.write(float(second))

    assert machine.in_force == {"gpu0": 551, "gpu1": 550}
    assert not any(one.is_refusing for one in machine.devices.views())


def test_plan_contains_limits_only_for_discovered_devices() -> None:
    machine = Machine()
    machine.devices.record_poll(
        [EnforcedLimit(device="strange", enforced_watts=9, requested_watts=9)], 1.0
    )
    machine.devices.cap_watts = 900

    assert {limit.device for limit in machine.devices.plan(2.0)} == {"gpu0", "gpu1"}
    assert all(isinstance(limit, Limit) for limit in machine.devices.plan(2.0))


def test_every_external_raise_above_a_claim_is_reverted_without_a_cap() -> None:
    machine = Machine()
    claim = LimitClaim(source=ClaimSource.THERMAL, watts=300)
    machine.devices.claim(ClaimSource.THERMAL, {"gpu0": claim})
    machine.write(0.0)

    for second in range(15, 121, 15):
        machine.in_force["gpu0"] = 700
        machine.see(float(second))
        assert machine.write(float(second)) == {"gpu0": 300}


def refuse_reduction(machine: Machine, device: str, now: float) -> None:
    """Apply the planned limits, except that this device refuses its own."""
    plan = machine.devices.plan(now)
    machine.devices.record_request(plan, now)
    outcomes = []
    for limit in plan:
        asked = {"device": limit.device, "asked_watts": limit.watts}
        if limit.device == device:
            outcomes.append(LimitRefused(**asked, reason="no", enforced_watts=700))
        else:
            outcomes.append(LimitWritten(**asked, before_watts=None, enforced_watts=limit.watts))
            machine.in_force[limit.device] = limit.watts
    machine.devices.record_outcomes(outcomes, now)


def test_other_gpus_make_up_for_one_that_refuses_a_lower_limit() -> None:
    machine = Machine()
    machine.devices.cap_watts = 1100
    refuse_reduction(machine, "gpu1", 10.0)

    # The lower limit is retried, and the cap holds whether or not that succeeds.
    assert {limit.device: limit.watts for limit in machine.devices.plan(11.0)} == {
        "gpu0": 300,
        "gpu1": 500,
    }
    refuse_reduction(machine, "gpu1", 11.0)
    assert machine.devices.in_force_watts == 1100
    assert not machine.devices.keeps_watts_for_raises


def test_gpus_share_equally_again_once_the_limit_is_accepted() -> None:
    machine = Machine()
    machine.devices.cap_watts = 1100
    for now in (10.0, 11.0):
        refuse_reduction(machine, "gpu1", now)

    for now in (12.0, 15.0):
        machine.write(now)

    assert machine.in_force == {"gpu0": 500, "gpu1": 500}

"""The agent computes an upper bound on its node's draw, which the rack's budget relies on.

The bound must hold if the meter was read only at idle, if the hardware lifts a limit of its own, or
if a GPU is lost.
"""

from pathlib import Path

import pytest

from esnode.model.readings.limits import EnforcedLimit
from esnode.power.measure.device_draws import DeviceLoad
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.node_demand import NodeDemandEstimator
from tests.support.builders.load_snapshots import snapshot
from tests.support.fakes.limited_machines import EXACT, Machine, limits_of
from tests.support.harness.power.setter_bench import SetterBench, at


def idle_for(devices: PowerDevices, seconds: int) -> None:
    for second in range(1, seconds):
        devices.rest.observe(
            draw_watts=500.0, devices_watts=400.0, cap_watts=None, efficiency=EXACT,
            now=float(second),
        )  # fmt: skip


@pytest.mark.parametrize(
    ("rest_watts", "counted_watts"),
    [
        pytest.param(None, 800, id="200 W, and 300 W for each GPU"),
        pytest.param(500, 500, id="an operator has measured it"),
        pytest.param(0, 105, id="an operator's figure that the meter refutes"),
    ],
)
def test_idle_meter_reading_does_not_lower_the_draw_bound(
    rest_watts: int | None, counted_watts: int
) -> None:
    devices = PowerDevices(settle_seconds=2.0, rest_watts=rest_watts, efficiency=EXACT)
    devices.record_discovery([limits_of("gpu0"), limits_of("gpu1")])

    idle_for(devices, 4000)
    devices.cap_watts = 1500
    limits = sum(limit.watts for limit in devices.plan(4000.0))

    assert devices.chassis.rest_watts == pytest.approx(counted_watts, abs=2)
    assert limits + devices.chassis.rest_watts <= 1500


def hold_below(machine: Machine, device: str, watts: int, now: float) -> None:
    """Report a device's enforced limit as at most `watts`, as under a ceiling in the hardware."""
    requested = machine.in_force
    machine.devices.record_poll(
        (
            EnforcedLimit(
                device=name,
                enforced_watts=min(asked, watts) if name == device else asked,
                requested_watts=asked,
            )
            for name, asked in requested.items()
        ),
        now,
    )


def test_watts_freed_by_a_ceiling_move_after_own_limit_is_lowered() -> None:
    machine = Machine()
    machine.devices.cap_watts = 1000
    machine.write(10.0)
    hold_below(machine, "gpu0", 300, 20.0)

    first = machine.write(20.0)
    hold_below(machine, "gpu0", 300, 21.0)
    early = machine.write(21.0)
    hold_below(machine, "gpu0", 300, 30.0)
    late = machine.write(30.0)

    assert first == {"gpu0": 301}
    assert early == {}
    assert late == {"gpu1": 599}
    assert sum(machine.in_force.values()) <= 900  # this holds even if the ceiling is lifted


def test_lifted_ceiling_is_detected_by_a_one_watt_margin() -> None:
    machine = Machine()
    machine.devices.cap_watts = 1000
    machine.write(10.0)
    for second in (20.0, 30.0):
        hold_below(machine, "gpu0", 300, second)
        machine.write(second)

    for second in range(40, 60):
        machine.see(float(second))
        machine.write(float(second))

    assert machine.in_force == {"gpu0": 450, "gpu1": 450}


def test_ceiling_below_minimum_limit_still_allows_a_write() -> None:
    machine = Machine()
    machine.devices.cap_watts = 1000
    machine.write(10.0)
    hold_below(machine, "gpu0", 120, 20.0)

    assert machine.write(20.0) == {"gpu0": 201}


def lower(machine: Machine) -> None:
    """Lower both devices from 700 W to 450 W, at 10 s."""
    machine.devices.cap_watts = 1000
    machine.write(10.0)


def draw(machine: Machine, watts: float, at: float, now: float) -> tuple[str, ...]:
    return machine.devices.record_loads(
        {
            "gpu0": DeviceLoad(draw_watts=watts, is_capped=False, age_seconds=now - at),
            "gpu1": DeviceLoad(draw_watts=200.0, is_capped=False, age_seconds=now - at),
        },
        now,
    )


@pytest.mark.parametrize(
    ("watts", "read_at", "now", "drawn_watts"),
    [
        pytest.param(690.0, 13.0, 13.1, 100 + 690 + 450, id="a newer reading above counts"),
        pytest.param(690.0, 13.0, 99.0, 100 + 690 + 450, id="until another says otherwise"),
        pytest.param(470.0, 13.0, 13.1, None, id="above by no more than its error"),
        pytest.param(690.0, 9.0, 13.1, None, id="a reading from before says nothing"),
        pytest.param(690.0, 11.0, 11.9, None, id="while it settles the old limit counts anyway"),
        pytest.param(
            690.0, 11.0, 12.1, 100 + 690 + 450, id="the last one of the settle time waits"
        ),
        pytest.param(690.0, 11.0, 14.1, None, id="and for no longer than a newer one takes"),
    ],
)
def test_device_drawing_above_its_limit_counts_at_its_draw(
    watts: float, read_at: float, now: float, drawn_watts: int | None
) -> None:
    machine = Machine()
    lower(machine)

    draw(machine, watts, read_at, read_at)

    assert machine.devices.drawn_watts(now) == drawn_watts
    assert machine.devices.in_force_watts == 1000


def test_noncompliant_device_is_reported_once_at_second_reading() -> None:
    machine = Machine()
    lower(machine)

    reported = [
        draw(machine, 690.0 if second < 20 else 440.0, float(second), float(second))
        for second in (11, 12, 13, 14, 15, 20)
    ]

    assert [len(lines) for lines in reported] == [0, 0, 1, 0, 0, 0]
    assert reported[2][0].startswith(
        "gpu0: draws 690 W, 3.0 s after its limit was lowered (now 450 W)"
    )
    assert machine.devices.drawn_watts(20.0) is None


def test_a_bound_is_measured_once_every_device_was_seen_below_its_limit() -> None:
    machine = Machine()
    lower(machine)
    before = machine.devices.is_draw_measured

    draw(machine, 300.0, 10.5, 10.5)

    assert (before, machine.devices.is_draw_measured) == (False, True)
    machine.devices.cap_watts = 900
    machine.write(20.0)
    assert not machine.devices.is_draw_measured


@pytest.mark.parametrize(
    ("rest_watts", "says_none", "line"),
    [
        pytest.param(None, False, "power limit range not reported yet", id="it was silent"),
        pytest.param(900, False, "power limit range not reported yet", id="silent, with a figure"),
        pytest.param(
            None, True, "include this GPU's maximum draw in power_rest_watts", id="it takes none"
        ),
        pytest.param(900, True, None, id="it takes none, and an operator counts it"),
    ],
)
def test_gpu_without_a_limit_range_leaves_the_node_unbounded(
    rest_watts: int | None, says_none: bool, line: str | None
) -> None:
    devices = PowerDevices(settle_seconds=2.0, rest_watts=rest_watts, efficiency=EXACT)
    devices.record_discovery([limits_of("gpu0")])
    devices.record_poll(
        [EnforcedLimit(device="gpu0", enforced_watts=700, requested_watts=700)], 0.0
    )

    devices.record_gpus({"gpu0": False, "gpu1": says_none})

    assert (devices.in_force_watts is None) == (line is not None)
    assert [one.startswith("gpu1: ") and line in one for one in devices.unbounded if line] == (
        [True] if line else []
    )


def test_late_discovered_gpu_is_included_in_the_bound() -> None:
    machine = Machine("gpu")
    machine.devices.record_gpus({"gpu0": False, "gpu1": False})

    machine.devices.record_discovery([limits_of("gpu1")])

    assert machine.devices.unbounded == ()
    assert machine.devices.in_force_watts is None  # until its limit is read
    assert {one.range.device for one in machine.devices.views()} == {"gpu0", "gpu1"}


def test_cap_raise_blocked_by_journal_failure_is_withdrawn(tmp_path: Path) -> None:
    bench = SetterBench(tmp_path, gpu=at(300))
    devices = PowerDevices(settle_seconds=2.0, rest_watts=100, efficiency=EXACT)
    devices.record_discovery(bench.ranges().ranges)
    estimator = NodeDemandEstimator()
    held_back = snapshot(300, 400, reasons=("sw_power_cap",))
    bench.journal.path.unlink(missing_ok=True)
    bench.journal.path.mkdir()  # a directory in place of the file makes writes fail
    devices.cap_watts = 700
    wanted: list[int] = []

    for second in range(10):
        now = float(second)
        devices.record_poll(bench.read().limits, now)
        plan = devices.plan(now)
        if plan:
            devices.record_request(plan, now)
            devices.record_outcomes(
                bench.order(**{one.device: one.watts for one in plan}).outcomes, now
            )
        estimator.record_snapshot(held_back, devices, is_settled=True, now=now)
        wanted.append(estimator.demand(devices, 300, now=now).maximum_watts)

    assert bench.devices.devices["gpu"].enforced_watts == 300
    assert wanted[0] == 500
    assert wanted[-1] == 101  # its present limit, and one more watt for a retry

"""The kernel's clock synchronization status, and the detection of wall clock steps."""

from collections.abc import Callable, Iterator

import pytest

from esnode.model.readings.hardware import ClockReading
from esnode.telemetry.collectors.base import CollectFailed
from esnode.telemetry.collectors.clock import ClockCollector, ClockDiscipline
from esnode.telemetry.derive.clock import ClockDeriver
from tests.support.builders.samples import sample

DISCIPLINE = ClockDiscipline(
    state=0, status=0x2001, offset=-12_000, frequency=65536 * 25, maximum_error=12_500,
    estimated_error=250, constant=7, tick=10_000, tai=37,
)  # fmt: skip


def refuse() -> ClockDiscipline:
    raise PermissionError(1, "Operation not permitted")


def ticking(*times: float) -> Callable[[], float]:
    following: Iterator[float] = iter(times)
    return lambda: next(following)


def test_the_kernels_units_become_seconds() -> None:
    reading = ClockCollector(ask=lambda: DISCIPLINE).read()

    assert reading.is_synchronized is True
    assert reading.offset_seconds == pytest.approx(-12e-6)  # STA_NANO is set
    assert reading.maximum_error_seconds == pytest.approx(0.0125)
    assert reading.estimated_error_seconds == pytest.approx(0.00025)
    assert reading.frequency_ratio == pytest.approx(1.000025)


def test_host_reports_its_clock_sync_status() -> None:
    reading = ClockCollector().read()

    assert reading.is_synchronized is not None
    assert reading.tick_seconds == pytest.approx(0.01, rel=0.2)
    assert reading.absent == ()


def test_step_detection_works_when_adjtimex_is_denied() -> None:
    reading = ClockCollector(
        ask=refuse, wall_clock=lambda: 1000.0, boot_clock=ticking(10.0, 10.0)
    ).read()

    assert reading.wall_lead_seconds == 990.0
    assert reading.is_synchronized is None
    assert reading.absent[0].reason == "adjtimex: Operation not permitted"


def test_seccomp_filter_is_probed_before_calling_adjtimex() -> None:
    looked: list[bool] = []

    def is_deadly() -> bool:
        looked.append(True)
        return True

    def die() -> ClockDiscipline:
        raise AssertionError("the process would be gone")

    collector = ClockCollector(ask=die, is_deadly=is_deadly)

    for _ in range(2):
        assert "SystemCallFilter" in collector.read().absent[0].reason
    assert looked == [True]


def test_clock_readings_taken_far_apart_are_discarded() -> None:
    boot_clock = ticking(*(float(second) for second in range(10)))

    with pytest.raises(CollectFailed, match="adjtimex"):
        ClockCollector(ask=refuse, wall_clock=lambda: 1000.0, boot_clock=boot_clock).read()


def test_a_step_of_the_wall_clock_is_counted_once() -> None:
    fold = ClockDeriver()
    leads = (1000.0, 1000.0002, 997.5, 997.5, 997.5001)

    found = [
        fold.derive(sample(ClockReading(wall_lead_seconds=lead), float(at)), now=float(at))
        for at, lead in enumerate(leads)
    ]

    assert [state.steps_total for state in found] == [0, 0, 1, 1, 1]
    assert found[-1].last_step_seconds == pytest.approx(-2.5, abs=0.001)

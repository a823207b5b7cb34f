"""Tests the list of past GPU events, and which of them still count as faults, also
after a restart.
"""

from dataclasses import replace

import pytest

from esnode.telemetry.events.counters import SERIES_MAX, event_counts
from esnode.telemetry.events.reports import (
    DRIVER,
    KERNEL_LOG,
    DriverLoaded,
    EventReport,
    GpuAddressMapping,
)
from esnode.telemetry.events.state import RETAINED_EVENTS, EventTracker

GPU = "GPU-11111111-2222-3333-4444-555555555555"
ADDRESS = "0000:18:00"


def xid(code: int, at: float, text: str = "", device: str = GPU) -> EventReport:
    return EventReport(
        source=KERNEL_LOG, kind="xid", at_unix_seconds=at, device=device, code=code, text=text
    )


def test_lost_gpu_fault_persists_until_reboot() -> None:
    tracker = EventTracker()

    news = tracker.apply([xid(79, 100.0)], 100.0)

    (error,) = tracker.faults()
    assert [event.code for event in news] == [79]
    assert (error.gpu, error.is_lost) == (GPU, True)
    assert "reboot" in error.line
    tracker.apply([xid(31, 101.0), xid(119, 102.0)], 102.0)
    assert tracker.faults() == (error,)
    tracker.clear_faults()
    assert tracker.faults() == ()


@pytest.mark.parametrize(
    "end",
    [
        pytest.param(
            xid(154, 110.0, "GPU recovery action changed from 0x1 (GPU Reset) to 0x0 (None)"),
            id="the-driver-says-so",
        ),
        pytest.param(
            EventReport(
                source=DRIVER, kind="recovery_action", code=0, device=GPU, at_unix_seconds=110
            ),
            id="the-device-says-so",
        ),
        pytest.param(DriverLoaded(at_unix_seconds=110.0), id="the-driver-is-loaded-anew"),
    ],
)
def test_fault_clears_when_its_cause_ends(end: EventReport | DriverLoaded) -> None:
    tracker = EventTracker()
    tracker.apply([xid(119, 100.0)], 100.0)
    assert len(tracker.faults()) == 1

    tracker.apply([end], 110.0)

    assert tracker.faults() == ()


def test_energy_counter_reset_implies_a_gpu_reset() -> None:
    tracker = EventTracker()
    tracker.read_energy(GPU, 5000.0, 90.0)
    tracker.apply([xid(119, 100.0)], 100.0)

    tracker.read_energy(GPU, 5100.0, 101.0)
    assert len(tracker.faults()) == 1
    next_agent = EventTracker(tracker.persistable_state())
    next_agent.read_energy(GPU, 12.0, 200.0)

    assert next_agent.faults() == ()


def test_gpu_reset_before_agent_start_has_no_fault() -> None:
    tracker = EventTracker()
    month_seconds = 30 * 86400.0
    tracker.apply([xid(95, 0.0), xid(95, 0.0, device="GPU-2")], month_seconds)

    tracker.read_energy(GPU, 70.0 * 3600, month_seconds)  # only an hour's energy, so it was reset
    tracker.read_energy("GPU-2", 70.0 * month_seconds, month_seconds)

    assert [error.gpu for error in tracker.faults()] == ["GPU-2"]


def test_events_before_boot_are_counted_but_not_faults() -> None:
    tracker = EventTracker()

    tracker.apply([xid(79, 100.0), xid(119, 300.0, device="GPU-2")], 400.0, booted_at=200.0)

    assert [one.events_total for one in tracker.counts()] == [1, 1]
    assert [error.gpu for error in tracker.faults()] == ["GPU-2"]


def test_repeated_reports_of_a_lost_gpu_count_once() -> None:
    tracker = EventTracker()
    echo = replace(xid(79, 0.0, "GPU has fallen off the bus"), is_echo=True)

    news = [
        event
        for at in range(0, 3000, 30)
        for event in tracker.apply([replace(echo, at_unix_seconds=float(at))], float(at))
    ]

    assert len(news) == 1
    assert [one.events_total for one in tracker.counts()] == [1]
    tracker.clear_faults()
    assert len(tracker.apply([replace(echo, at_unix_seconds=4000.0)], 4000.0)) == 1


def test_a_gpu_that_the_driver_finds_dead_as_it_is_loaded_stays_lost() -> None:
    tracker = EventTracker()
    tracker.apply([xid(119, 50.0, device="GPU-2")], 50.0)

    tracker.apply([xid(79, 100.0), DriverLoaded(at_unix_seconds=100.2)], 100.2)

    assert [error.gpu for error in tracker.faults()] == [GPU]


def test_application_error_is_not_a_gpu_fault() -> None:
    tracker = EventTracker()

    tracker.apply([xid(31, 100.0), xid(13, 100.0), xid(94, 100.0)], 100.0)

    assert tracker.faults() == ()
    assert len(tracker.events()) == 3


def test_event_by_pci_address_is_attributed_once_the_gpu_is_known() -> None:
    tracker = EventTracker()
    tracker.apply([xid(119, 100.0, device=ADDRESS)], 100.0)
    assert tracker.faults()[0].gpu == ADDRESS

    tracker.apply([GpuAddressMapping(address=ADDRESS, uuid=GPU)], 100.1)
    tracker.apply([replace(xid(119, 100.2), source=DRIVER)], 100.2)

    assert [(one.device, one.events_total) for one in tracker.counts()] == [(GPU, 1)]
    assert [(one.device, one.address) for one in tracker.events()] == [(GPU, ADDRESS)]
    assert tracker.faults()[0].gpu == GPU


def test_repeats_within_a_minute_merge_into_one_event() -> None:
    tracker = EventTracker()

    news = [event for at in range(0, 300, 10) for event in tracker.apply([xid(31, at)], at)]

    assert [event.events_total for event in tracker.events()] == [30]
    assert len(news) == 1
    assert len(tracker.apply([xid(31, 1000.0)], 1000.0)) == 1


def test_a_flood_of_invented_devices_is_bounded() -> None:
    tracker = EventTracker()
    flood = [xid(79, i * 0.01, device=f"{i:04x}:00:00") for i in range(2 * SERIES_MAX)]

    tracker.apply(flood, 50.0)

    assert len(tracker.counts()) == SERIES_MAX
    assert len(tracker.events()) == RETAINED_EVENTS
    assert len(tracker.faults()) <= 64


def test_quiet_events_are_counted_and_not_listed() -> None:
    tracker = EventTracker()
    clock = EventReport(source=DRIVER, kind="clock", at_unix_seconds=1.0, device=GPU)

    tracker.apply([clock] * 50, 1.0)

    assert tracker.events() == ()
    assert [one.events_total for one in event_counts(tracker.counts(), of_gpus=True)] == [50]


def test_event_state_resumes_after_restart() -> None:
    first = EventTracker()
    first.apply(
        [replace(xid(79, 100.0), source=DRIVER), GpuAddressMapping(address=ADDRESS, uuid=GPU)],
        100.0,
    )

    second = EventTracker(first.persistable_state())
    news = second.apply([xid(79, 100.1, device=ADDRESS), xid(31, 130.0)], 130.0)

    assert [(one.code, one.events_total) for one in second.counts()] == [(79, 1), (31, 1)]
    assert [(event.id, event.code) for event in news] == [(2, 31)]
    assert second.events()[0].sources == (DRIVER, KERNEL_LOG)
    assert second.faults() == first.faults()

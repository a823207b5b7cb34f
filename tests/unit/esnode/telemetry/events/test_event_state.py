"""The list of events, what is still to be done, and what is kept over a restart."""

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
    book = EventTracker()

    news = book.take([xid(79, 100.0)], 100.0)

    (trouble,) = book.troubles()
    assert [event.code for event in news] == [79]
    assert (trouble.gpu, trouble.is_lost) == (GPU, True)
    assert "reboot" in trouble.line
    book.take([xid(31, 101.0), xid(119, 102.0)], 102.0)
    assert book.troubles() == (trouble,)
    book.settle_all()
    assert book.troubles() == ()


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
    book = EventTracker()
    book.take([xid(119, 100.0)], 100.0)
    assert len(book.troubles()) == 1

    book.take([end], 110.0)

    assert book.troubles() == ()


def test_energy_counter_reset_implies_a_gpu_reset() -> None:
    book = EventTracker()
    book.read_energy(GPU, 5000.0, 90.0)
    book.take([xid(119, 100.0)], 100.0)

    book.read_energy(GPU, 5100.0, 101.0)
    assert len(book.troubles()) == 1
    next_agent = EventTracker(book.keep())
    next_agent.read_energy(GPU, 12.0, 200.0)

    assert next_agent.troubles() == ()


def test_gpu_reset_before_agent_start_has_no_fault() -> None:
    book = EventTracker()
    month_seconds = 30 * 86400.0
    book.take([xid(95, 0.0), xid(95, 0.0, device="GPU-2")], month_seconds)

    book.read_energy(GPU, 70.0 * 3600, month_seconds)  # an hour's
    book.read_energy("GPU-2", 70.0 * month_seconds, month_seconds)

    assert [trouble.gpu for trouble in book.troubles()] == ["GPU-2"]


def test_events_before_boot_are_counted_but_not_faults() -> None:
    book = EventTracker()

    book.take([xid(79, 100.0), xid(119, 300.0, device="GPU-2")], 400.0, booted_at=200.0)

    assert [one.events_total for one in book.counts()] == [1, 1]
    assert [trouble.gpu for trouble in book.troubles()] == ["GPU-2"]


def test_repeated_reports_of_a_lost_gpu_count_once() -> None:
    book = EventTracker()
    echo = replace(xid(79, 0.0, "GPU has fallen off the bus"), is_echo=True)

    news = [
        event
        for at in range(0, 3000, 30)
        for event in book.take([replace(echo, at_unix_seconds=float(at))], float(at))
    ]

    assert len(news) == 1
    assert [one.events_total for one in book.counts()] == [1]
    book.settle_all()
    assert len(book.take([replace(echo, at_unix_seconds=4000.0)], 4000.0)) == 1


def test_a_gpu_that_the_driver_finds_dead_as_it_is_loaded_stays_lost() -> None:
    book = EventTracker()
    book.take([xid(119, 50.0, device="GPU-2")], 50.0)

    book.take([xid(79, 100.0), DriverLoaded(at_unix_seconds=100.2)], 100.2)

    assert [trouble.gpu for trouble in book.troubles()] == [GPU]


def test_application_error_is_not_a_gpu_fault() -> None:
    book = EventTracker()

    book.take([xid(31, 100.0), xid(13, 100.0), xid(94, 100.0)], 100.0)

    assert book.troubles() == ()
    assert len(book.events()) == 3


def test_event_by_pci_address_is_attributed_once_the_gpu_is_known() -> None:
    book = EventTracker()
    book.take([xid(119, 100.0, device=ADDRESS)], 100.0)
    assert book.troubles()[0].gpu == ADDRESS

    book.take([GpuAddressMapping(address=ADDRESS, uuid=GPU)], 100.1)
    book.take([replace(xid(119, 100.2), source=DRIVER)], 100.2)

    assert [(one.device, one.events_total) for one in book.counts()] == [(GPU, 1)]
    assert [(one.device, one.address) for one in book.events()] == [(GPU, ADDRESS)]
    assert book.troubles()[0].gpu == GPU


def test_repeats_within_a_minute_merge_into_one_event() -> None:
    book = EventTracker()

    news = [event for at in range(0, 300, 10) for event in book.take([xid(31, at)], at)]

    assert [event.events_total for event in book.events()] == [30]
    assert len(news) == 1
    assert len(book.take([xid(31, 1000.0)], 1000.0)) == 1


def test_a_flood_of_invented_devices_is_bounded() -> None:
    book = EventTracker()
    flood = [xid(79, i * 0.01, device=f"{i:04x}:00:00") for i in range(2 * SERIES_MAX)]

    book.take(flood, 50.0)

    assert len(book.counts()) == SERIES_MAX
    assert len(book.events()) == RETAINED_EVENTS
    assert len(book.troubles()) <= 64


def test_quiet_events_are_counted_and_not_listed() -> None:
    book = EventTracker()
    clock = EventReport(source=DRIVER, kind="clock", at_unix_seconds=1.0, device=GPU)

    book.take([clock] * 50, 1.0)

    assert book.events() == ()
    assert [one.events_total for one in event_counts(book.counts(), of_gpus=True)] == [50]


def test_event_state_resumes_after_restart() -> None:
    first = EventTracker()
    first.take(
        [replace(xid(79, 100.0), source=DRIVER), GpuAddressMapping(address=ADDRESS, uuid=GPU)],
        100.0,
    )

    second = EventTracker(first.keep())
    news = second.take([xid(79, 100.1, device=ADDRESS), xid(31, 130.0)], 130.0)

    assert [(one.code, one.events_total) for one in second.counts()] == [(79, 1), (31, 1)]
    assert [(event.id, event.code) for event in news] == [(2, 31)]
    assert second.events()[0].sources == (DRIVER, KERNEL_LOG)
    assert second.troubles() == first.troubles()

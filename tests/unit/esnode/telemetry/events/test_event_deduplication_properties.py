"""A fault that both the driver and the kernel log report is counted once, in any order."""

from itertools import permutations

from hypothesis import given
from hypothesis import strategies as st

from esnode.telemetry.events.deduplication import WINDOW_SECONDS
from esnode.telemetry.events.reports import DRIVER, KERNEL_LOG, EventReport
from esnode.telemetry.events.state import EventTracker

GPU = "GPU-11111111-2222-3333-4444-555555555555"
ADDRESS = "0000:18:00"

FAULTS = st.lists(
    st.tuples(
        st.floats(0, 1000, allow_nan=False),
        st.sampled_from([31, 79, 119]),
        st.floats(0, WINDOW_SECONDS / 3),
        st.floats(0, WINDOW_SECONDS / 3),
    ),
    max_size=30,
)
"""Faults as (time, Xid, delay of the driver's report, delay of the log's report)."""


def message(source: str, code: int, at: float, *, is_echo: bool = False) -> EventReport:
    device = GPU if source == DRIVER else ADDRESS
    return EventReport(
        source=source, kind="xid", at_unix_seconds=at, device=device, code=code, is_echo=is_echo
    )


def counted(tracker: EventTracker) -> dict[int | None, int]:
    return {one.code: one.events_total for one in tracker.counts()}


def tracker_that_knows_the_gpu() -> EventTracker:
    tracker = EventTracker()
    tracker.map_address(ADDRESS, GPU)
    return tracker


@given(FAULTS)
def test_fault_reported_by_both_sources_is_counted_once(
    faults: list[tuple[float, int, float, float]],
) -> None:
    received = [
        (at + late, message(source, code, at + late))
        for at, code, *lateness in faults
        for source, late in zip((DRIVER, KERNEL_LOG), lateness, strict=True)
    ]
    tracker = tracker_that_knows_the_gpu()

    for now, report in sorted(received, key=lambda one: one[0]):
        tracker.apply([report], now)

    codes = [code for _, code, _, _ in faults]
    assert counted(tracker) == {code: codes.count(code) for code in codes}


@given(FAULTS)
def test_faults_from_one_source_are_never_merged(
    faults: list[tuple[float, int, float, float]],
) -> None:
    tracker = tracker_that_knows_the_gpu()

    for at, code, _, _ in sorted(faults):
        tracker.apply([message(KERNEL_LOG, code, at)], at)

    assert sum(counted(tracker).values()) == len(faults)


def test_report_order_of_one_bus_fault_does_not_matter() -> None:
    reports = [
        message(DRIVER, 79, 100.2),
        message(KERNEL_LOG, 79, 100.0),
        message(KERNEL_LOG, 79, 100.1, is_echo=True),
        message(KERNEL_LOG, 79, 100.3, is_echo=True),
    ]

    for order in permutations(reports):
        tracker = tracker_that_knows_the_gpu()
        tracker.apply(order, 101.0)
        assert counted(tracker) == {79: 1}, order
        (event,) = tracker.events()
        assert sorted(event.sources) == [DRIVER, KERNEL_LOG]

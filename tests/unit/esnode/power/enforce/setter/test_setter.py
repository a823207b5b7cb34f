"""Tests the code that writes power limits, on fake devices in memory."""

import threading
from pathlib import Path

import pytest

from esnode.model.readings.limits import Limit, LimitRefused, LimitWritten
from esnode.power.enforce.setter import (
    HardLimit,
    Journal,
    LimitsSet,
    PowerSetter,
    Refused,
    SetLimits,
)
from tests.support.fakes.limit_devices import MemoryDevice, MemoryDevices
from tests.support.harness.power.setter_bench import SetterBench, at, refusal


def test_set_limit_returns_the_enforced_limit(tmp_path: Path) -> None:
    bench = SetterBench(tmp_path, a=at(700))

    reply = bench.order(a=400)

    assert reply == LimitsSet(
        outcomes=(LimitWritten(device="a", asked_watts=400, before_watts=700, enforced_watts=400),)
    )
    assert bench.devices.devices["a"].enforced_watts == 400


def test_reply_reports_enforced_rather_than_requested_watts(tmp_path: Path) -> None:
    bench = SetterBench(tmp_path, a=MemoryDevice(is_late=True))

    reply = bench.order(a=400)

    assert reply.outcomes == (
        LimitWritten(device="a", asked_watts=400, before_watts=700, enforced_watts=700),
    )


def test_decreases_are_written_before_increases(tmp_path: Path) -> None:
    bench = SetterBench(tmp_path, a=at(300), b=at(600), c=at(300), d=at(600))

    reply = bench.order(a=500, b=400, c=400, d=450)

    down, up = bench.devices.writes[:2], bench.devices.writes[2:]
    assert sorted(down) == [("b", 400), ("d", 450)]
    assert sorted(up) == [("a", 500), ("c", 400)]
    assert max(bench.devices.sums) <= 1800
    assert [outcome.device for outcome in reply.outcomes] == ["a", "b", "c", "d"]


def test_increase_waits_for_a_pending_decrease(tmp_path: Path) -> None:
    bench = SetterBench(tmp_path, a=at(300), b=MemoryDevice(is_late=True))

    first = bench.order(a=500, b=400)
    bench.devices.devices["b"].enforced_watts = 400
    second = bench.order(a=500, b=400)

    assert refusal(first) == LimitRefused(
        device="a",
        asked_watts=500,
        enforced_watts=300,
        reason="postponed: b still enforces 700 W, not 400 W",
        is_postponed=True,
    )
    assert max(bench.devices.sums[:1]) == 1000
    assert isinstance(second.outcomes[0], LimitWritten)
    assert bench.devices.devices["a"].enforced_watts == 500


def test_refused_decrease_blocks_increases(tmp_path: Path) -> None:
    bench = SetterBench(tmp_path, a=at(300), b=MemoryDevice(refuses=True))

    reply = bench.order(a=500, b=400)

    assert refusal(reply, 0).reason.startswith("postponed: b still enforces")
    assert refusal(reply, 1) == LimitRefused(
        device="b", asked_watts=400, enforced_watts=700, reason="b refuses"
    )
    assert bench.devices.devices["a"].enforced_watts == 300


def test_raise_during_a_pending_decrease_is_treated_as_increase(tmp_path: Path) -> None:
    bench = SetterBench(
        tmp_path,
        a=MemoryDevice(enforced_watts=700, requested_watts=300),
        b=MemoryDevice(is_late=True),
    )

    reply = bench.order(a=500, b=400)

    assert refusal(reply).reason.startswith("postponed: b")


def test_unchanged_limit_is_not_rewritten(tmp_path: Path) -> None:
    bench = SetterBench(tmp_path, a=at(400))

    reply = bench.order(a=400)

    assert reply.outcomes == (
        LimitWritten(device="a", asked_watts=400, before_watts=400, enforced_watts=400),
    )
    assert bench.devices.writes == []
    assert not bench.journal.path.exists()


@pytest.mark.parametrize(
    ("watts", "reason"),
    [
        pytest.param(199, "199 W is outside 200 to 700 W", id="below-the-hardware"),
        pytest.param(701, "701 W is outside 200 to 700 W", id="above-the-hardware"),
    ],
)
def test_nothing_is_set_outside_the_hardwares_range(
    tmp_path: Path, watts: int, reason: str
) -> None:
    bench = SetterBench(tmp_path, a=at(500))

    assert refusal(bench.order(a=watts)).reason == reason
    assert bench.devices.writes == []


def test_nothing_is_set_outside_the_hard_limits(tmp_path: Path) -> None:
    hard = HardLimit(device="a", minimum_watts=300, maximum_watts=600)
    bench = SetterBench(tmp_path, hard, a=at(700), b=at(700))

    reply = bench.order(a=650, b=650)

    assert refusal(reply).reason == "650 W is outside 300 to 600 W"
    assert isinstance(reply.outcomes[1], LimitWritten)
    assert [(one.minimum_watts, one.maximum_watts) for one in bench.ranges().ranges] == [
        (300, 600),
        (200, 700),
    ]


def test_hard_limits_never_widen_a_range(tmp_path: Path) -> None:
    hard = HardLimit(device="a", minimum_watts=0, maximum_watts=9000)
    bench = SetterBench(tmp_path, hard, a=at(700))

    assert refusal(bench.order(a=900)).reason == "900 W is outside 200 to 700 W"


def test_hard_limits_outside_device_range_leave_it_unmanaged(tmp_path: Path) -> None:
    bench = SetterBench(tmp_path, HardLimit(device="a", maximum_watts=100), a=at(700))

    listed = bench.ranges()

    assert listed.ranges == ()
    assert "hard limits exclude the device's whole range of 200 to 700 W" in listed.absent[0].reason
    assert "its range is unknown" in refusal(bench.order(a=300)).reason


def test_limit_above_a_hard_limit_is_unchanged_without_a_request(tmp_path: Path) -> None:
    bench = SetterBench(tmp_path, HardLimit(device="a", maximum_watts=500), a=at(700))

    bench.ranges()
    bench.read()

    assert bench.devices.writes == []


def test_an_unknown_device_is_refused_and_the_others_are_set(tmp_path: Path) -> None:
    bench = SetterBench(tmp_path, a=at(700))

    reply = bench.order(a=400, nowhere=300)

    assert isinstance(reply.outcomes[0], LimitWritten)
    assert "cannot limit device 'nowhere': its range is unknown" in refusal(reply, 1).reason


def test_request_with_duplicate_device_is_rejected_entirely(tmp_path: Path) -> None:
    bench = SetterBench(tmp_path, a=at(700))
    limits = (Limit(device="a", watts=300), Limit(device="a", watts=600))

    reply = bench.setter.ask(SetLimits(limits=limits, reason="", source="rack"))

    assert isinstance(reply, Refused)
    assert bench.devices.writes == []


def test_one_request_sets_limits_on_two_back_ends(tmp_path: Path) -> None:
    gpus = MemoryDevices({"GPU-1": at(700)}, name="one")
    packages = MemoryDevices({"intel-rapl:0": at(350)}, name="two")
    setter = PowerSetter([gpus, packages], Journal(tmp_path))
    limits = (Limit(device="intel-rapl:0", watts=250), Limit(device="GPU-1", watts=300))

    reply = setter.ask(SetLimits(limits=limits, reason="", source="rack"))

    assert isinstance(reply, LimitsSet)
    assert gpus.writes == [("GPU-1", 300)]
    assert packages.writes == [("intel-rapl:0", 250)]


def test_setter_exit_leaves_limits_unchanged(tmp_path: Path) -> None:
    bench = SetterBench(tmp_path, a=at(700))
    bench.order(a=300)

    del bench.setter

    assert bench.devices.devices["a"].enforced_watts == 300
    assert bench.devices.writes == [("a", 300)]


def test_concurrent_requests_are_serialized(tmp_path: Path) -> None:
    bench = SetterBench(tmp_path, a=at(700), b=at(700))
    bench.ranges()
    threads = [
        threading.Thread(target=bench.order, kwargs={"a": 300 + n, "b": 400 + n}) for n in range(8)
    ]

    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    phases = [(line["order"], line["phase"]) for line in bench.lines()]
    assert sorted(number for number, phase in phases if phase == "before") == list(range(1, 9))
    assert [phase for _, phase in phases] == ["before", "after"] * 8
    assert bench.read().absent == ()

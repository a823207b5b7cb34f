"""Tests the component that turns a node's cap into a power limit for each device, and reads them
back.
"""

from pathlib import Path

import pytest
import trio

from cluster.power.actuator import HardwareRefused
from esnode.base.clock import boottime_seconds
from esnode.model.codes import ReasonCode
from esnode.model.readings.busy_driver import RECOVERY_SECONDS
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import UNLISTED, LimitRange
from esnode.power.enforce.cap_writer import APPLY_SECONDS_MIN, RECENT_NOTICES_MAX, CapWriter
from esnode.power.enforce.original_store import OriginalStore
from esnode.power.enforce.setter import Journal, LimitsRead, ListRanges, PowerSetter, RangesListed
from esnode.power.enforce.setter.remote import SetterUnavailable
from esnode.power.measure.supply import Efficiency
from esnode.power.plan.device_limits import PowerDevices
from tests.support.fakes.limit_devices import MemoryDevice, MemoryDevices
from tests.support.harness.power.actuator_bench import SETTLE, poll_until, settled, writes


def test_lower_cap_supersedes_an_unapplied_write() -> None:
    actuator = settled(2000)
    at = 10.0
    effects = actuator.set_target(1900, at)

    for lower in range(1800, 1000, -100):
        actuator.set_target(lower, at)
        is_overtaken = actuator.is_lower_wanted(lower + 100)
        at += 0.1
        effects += actuator.handle_write_result(2000, at)  # the write was not awaited
        assert is_overtaken
    effects += actuator.handle_write_result(1100, at + 0.1)
    poll_until(actuator, 1100, at + SETTLE)
    early = actuator.bound_watts(at + SETTLE)
    poll_until(actuator, 1100, at + 0.1 + SETTLE)

    assert writes(effects) == list(range(1900, 1000, -100))
    assert not any(isinstance(one, HardwareRefused) for one in effects)
    assert (early, actuator.bound_watts(at + 0.1 + SETTLE)) == (2000, 1100)


@pytest.mark.parametrize(
    ("is_overtaken", "is_waited_for"),
    [
        pytest.param(True, False, id="a lower cap is wanted"),
        pytest.param(False, True, id="none is"),
    ],
)
async def test_superseded_cap_is_not_awaited(
    tmp_path: Path, is_overtaken: bool, is_waited_for: bool
) -> None:
    device = MemoryDevice(is_late=True)
    devices = PowerDevices(
        settle_seconds=0.2, rest_watts=100, efficiency=Efficiency(points=((0, 1.0),))
    )
    setter = PowerSetter([MemoryDevices({"gpu": device})], Journal(tmp_path))
    hardware = CapWriter(setter, devices, clock=boottime_seconds, notify=lambda notice: None)
    await hardware.discover()
    began = trio.current_time()

    in_force = await hardware.set_cap(
        500, "a test", lambda in_force, begun: None, is_overtaken=lambda: is_overtaken
    )

    assert (trio.current_time() - began >= APPLY_SECONDS_MIN) == is_waited_for
    assert (device.requested_watts, in_force) == (400, 800)


async def test_external_writer_notices_are_bounded(tmp_path: Path) -> None:
    device, now, reported = MemoryDevice(), [0.0], list[str]()
    devices = PowerDevices(
        settle_seconds=0.2, rest_watts=100, efficiency=Efficiency(points=((0, 1.0),))
    )
    setter = PowerSetter([MemoryDevices({"gpu": device})], Journal(tmp_path))
    hardware = CapWriter(
        setter, devices, clock=lambda: now[0], notify=lambda one: reported.append(one.line)
    )
    await hardware.discover()
    await hardware.set_cap(800, "a test", lambda *_: None, is_overtaken=lambda: True)

    for watts in range(690, 690 - RECENT_NOTICES_MAX - 20, -1):
        now[0] += 100.0
        device.enforced_watts = device.requested_watts = watts
        await hardware.poll()

    assert len(reported) == RECENT_NOTICES_MAX + 20
    assert len(hardware._recent_notices) == RECENT_NOTICES_MAX


async def test_each_raise_of_a_rare_writer_is_in_the_audit_log(tmp_path: Path) -> None:
    """Every time that another program raises a GPU's limit, the agent writes that to the audit log.

    A Slurm prolog that does so once an hour is too rare to trigger the alert, so only the log
    reveals it.
    """
    device, now, reported = MemoryDevice(), [0.0], list[str]()
    devices = PowerDevices(
        settle_seconds=0.2, rest_watts=100, efficiency=Efficiency(points=((0, 1.0),))
    )
    setter = PowerSetter([MemoryDevices({"gpu": device})], Journal(tmp_path))
    hardware = CapWriter(
        setter, devices, clock=lambda: now[0], notify=lambda one: reported.append(one.line)
    )
    await hardware.discover()
    await hardware.set_cap(500, "a test", lambda *_: None, is_overtaken=lambda: True)

    for _ in range(3):
        now[0] += 3600.0
        await hardware.poll()
        device.enforced_watts = device.requested_watts = 700
        await hardware.poll()
        assert device.enforced_watts == 400

    assert len(reported) == 3
    assert all("from 400 W to 700 W" in line for line in reported)


def writer_of(setter, clock=boottime_seconds) -> CapWriter:
    devices = PowerDevices(
        settle_seconds=0.2, rest_watts=100, efficiency=Efficiency(points=((0, 1.0),))
    )
    return CapWriter(setter, devices, clock=clock, notify=lambda notice: None)


async def test_unreachable_setter_is_not_taken_for_a_busy_driver() -> None:
    class UnreachableSetter:
        def ask(self, request):
            raise SetterUnavailable("the helper is not running")

    writer = writer_of(UnreachableSetter())

    assert await writer.poll() is None
    assert writer.ongoing_problems == ("the helper is not running",)


async def test_limit_that_a_cap_replaces_is_persisted(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("esnode.power.enforce.original_store._WAIT_SECONDS", float("inf"))
    setter = PowerSetter([MemoryDevices({"gpu": MemoryDevice()})], Journal(tmp_path))
    writer = writer_of(setter)
    writer.track_originals(OriginalStore(tmp_path, "boot"))
    await writer.discover()

    await writer.set_cap(500, "a test", lambda watts, started_at: None)

    assert list(OriginalStore(tmp_path, "boot").originals.records) == ["gpu"]


class ScriptedSetter:
    """A fake of the code that reads and writes power limits, with two GPUs.

    A test can mark devices as missing in `absent`, and their limits as unreadable in `unread`.
    """

    def __init__(self, *absent: Absence) -> None:
        self.absent = absent
        self.unread: tuple[Absence, ...] = ()
        self.is_reachable = True

    def time_out(self, *gpus: str) -> None:
        self.unread = tuple(
            Absence(what=f"limit:{gpu}", reason="late", code=ReasonCode.TIMED_OUT) for gpu in gpus
        )

    def ask(self, request):
        if not self.is_reachable:
            raise SetterUnavailable("the helper is not running")
        if isinstance(request, ListRanges):
            ranges = tuple(
                LimitRange(device=name, kind="gpu", minimum_watts=100, maximum_watts=700)
                for name in ("a", "b")
            )
            return RangesListed(ranges=ranges, absent=self.absent)
        return LimitsRead(limits=(), absent=self.unread)


async def test_driver_is_busy_only_once_a_poll_times_out_on_every_gpu() -> None:
    setter = ScriptedSetter()
    writer = writer_of(setter)
    await writer.discover()

    async def is_busy_after_timeouts(*gpus: str) -> bool:
        setter.time_out(*gpus)
        await writer.poll()
        return writer.is_driver_busy

    assert not await is_busy_after_timeouts("a")
    assert await is_busy_after_timeouts("a", "b")
    setter.is_reachable = False
    assert not await is_busy_after_timeouts("a", "b")


async def test_driver_stays_busy_while_its_blocked_calls_return() -> None:
    setter, now = ScriptedSetter(), [0.0]
    writer = writer_of(setter, clock=lambda: now[0])
    await writer.discover()

    async def is_busy_at(seconds: float, *stalled: str) -> bool:
        now[0] = seconds
        setter.time_out(*stalled)
        await writer.poll()
        return writer.is_driver_busy

    assert await is_busy_at(10, "a", "b")
    assert await is_busy_at(11, "b")
    assert not await is_busy_at(11 + RECOVERY_SECONDS, "b")
    assert await is_busy_at(20, "a", "b")
    assert not await is_busy_at(21)
    assert not await is_busy_at(22, "b")


async def test_gpu_that_cannot_be_capped_without_nvml_is_described_with_the_drivers_error() -> None:
    unlisted = Absence(what=f"{UNLISTED}0000:01:00.0", reason="no driver lists this GPU")
    no_nvml = Absence(what="limits:gpu", reason="no library", code=ReasonCode.NVML_MISSING)
    with_nvml = writer_of(ScriptedSetter(unlisted))
    without_nvml = writer_of(ScriptedSetter(unlisted, no_nvml))

    await with_nvml.discover()
    await without_nvml.discover()

    assert with_nvml.nvml_problem == ""
    assert without_nvml.nvml_problem == "no driver lists this GPU (no library)"


async def test_setter_error_is_one_alarm_and_its_end_is_none() -> None:
    setter = ScriptedSetter()
    notices = []
    devices = PowerDevices(settle_seconds=0.2, rest_watts=100)
    writer = CapWriter(setter, devices, clock=boottime_seconds, notify=notices.append)
    setter.is_reachable = False

    assert await writer.discover() == ("the helper is not running",)
    await writer.poll()
    setter.is_reachable = True
    await writer.poll()

    assert [notice.is_alarm for notice in notices] == [True]


async def test_poll_itself_undoes_another_programs_raise(tmp_path: Path) -> None:
    """If another program raises a GPU's limit, the agent lowers it again as soon as it next reads
    the limits.

    It cannot wait for its next regular write, because there is none while the cap is unchanged.
    """
    now = [0.0]
    device = MemoryDevice()
    setter = PowerSetter([MemoryDevices({"gpu": device})], Journal(tmp_path))
    writer = writer_of(setter, lambda: now[0])
    await writer.discover()
    await writer.set_cap(500, "a test", lambda watts, started_at: None)
    now[0] += 100.0
    await writer.poll()

    device.enforced_watts = device.requested_watts = 700
    now[0] += 1.0
    await writer.poll()

    assert device.enforced_watts == 400

"""The agent logs each change of a power limit to disk.

A slow disk must not delay a raise. If the log cannot be written, limits are lowered only as far as
the cap requires.
"""

import gzip
import json
import os
import threading

from esnode.model.readings.limits import EnforcedLimit
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.enforce.setter import Journal, LimitsRead, SetLimits, messages
from esnode.power.measure.device_draws import DeviceLoad
from esnode.power.measure.supply import Efficiency
from esnode.power.plan.device_limits import PowerDevices
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.setter_bench import SetterBench, at


def test_raise_does_not_wait_for_fsync(tmp_path, monkeypatch):
    entered, released = threading.Event(), threading.Event()
    monkeypatch.setattr(os, "fsync", lambda _: (entered.set(), released.wait(30)))
    bench = SetterBench(tmp_path, gpu=at(300))

    reply = bench.order(gpu=500)
    released.set()

    assert (reply.journal_fault, bench.devices.writes) == (None, [("gpu", 500)])
    assert entered.wait(30)


async def test_failed_journal_lowers_limits_only_to_meet_the_cap(tmp_path):
    bench, now = SetterBench(tmp_path, idle=at(700), busy=at(700)), 0.0
    devices = PowerDevices(
        settle_seconds=0.2, rest_watts=100, efficiency=Efficiency(points=((0, 1.0),))
    )
    writer = CapWriter(bench.setter, devices, clock=lambda: now, notify=lambda notice: None)
    await writer.discover()
    await writer.set_cap(1000, "a test", lambda *_: None)
    bench.journal.path.unlink()
    bench.journal.path.mkdir()
    idle, busy = (
        DeviceLoad(draw_watts=70, is_capped=False),
        DeviceLoad(draw_watts=450, is_capped=True),
    )
    devices.record_loads({"idle": idle, "busy": busy}, now)

    await writer.rebalance("a test")
    assert [one.enforced_watts for one in bench.read().limits] == [450, 450]
    await writer.set_cap(950, "a test", lambda *_: None)
    assert [one.enforced_watts for one in bench.read().limits] == [400, 450]

    bench.journal.path.rmdir()
    devices.record_loads({}, now)
    while writer.journal_fault and (now := now + 3) < 3000:
        await writer.rebalance("a test")
    assert writer.journal_fault is None


def test_journal_keeps_a_day_of_records_compressed(tmp_path):
    expired, oversized = tmp_path / "power-setter.log-1.gz", tmp_path / "power-setter.log-0.gz"
    expired.touch()
    os.utime(expired, (0, 0))
    oversized.write_bytes(bytes(10_001))
    journal = Journal(tmp_path, bytes_max=1, archive_bytes_max=10_000)

    for number in range(6):
        journal.append({"order": number})
        wait_until(lambda: not journal._is_syncing, seconds=30, why="the journal is synced")

    archives = sorted(tmp_path.glob("power-setter.log-*"))
    assert [json.loads(gzip.decompress(one.read_bytes()))["order"] for one in archives] == [
        0,
        1,
        2,
        3,
    ]


def test_optional_writes_averages_and_call_totals_cross_the_helper_socket():
    request = SetLimits(limits=(), reason="a test", source="rack", is_optional=True)
    poll = EnforcedLimit(device="gpu", enforced_watts=400, requested_watts=400, mean_draw_watts=390)
    reply = LimitsRead(limits=(poll,), driver_calls=(1 << 40, 1234))

    assert messages.decode_request(messages.encode_request(request)) == request
    assert messages.decode_reply(messages.encode_reply(reply)) == reply

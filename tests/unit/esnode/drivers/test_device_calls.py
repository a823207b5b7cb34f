"""The agent polls several devices from one thread, and a device that hangs must not block the
others.
"""

import threading

from esnode.drivers import calls
from esnode.drivers.calls import DeviceCalls, DeviceCallTimeout, QuickReads


def test_poll_of_prompt_devices_uses_one_other_thread(monkeypatch):
    monkeypatch.setattr(calls, "_HANDOFF_SECONDS", 60)

    threads = DeviceCalls(60).run(QuickReads(dict.fromkeys("abcd", threading.current_thread)))

    assert len(set(threads.values())) == 1
    assert threads["a"] is not threading.current_thread()


def test_poll_reads_each_device_once_while_earlier_ones_block():
    barrier, arrivals = threading.Barrier(4), []

    def read():
        arrivals.append(barrier.wait(60))

    assert DeviceCalls(60).run(QuickReads(dict.fromkeys("abcd", read))) == dict.fromkeys("abcd")
    assert sorted(arrivals) == [0, 1, 2, 3]


def test_device_that_hangs_in_a_poll_gets_no_further_call():
    device_calls, release, writes = DeviceCalls(0.01), threading.Event(), []

    polled = device_calls.run(QuickReads({"a": release.wait}))
    written = device_calls.run({"a": lambda: writes.append(400)})
    release.set()

    assert isinstance(polled["a"], DeviceCallTimeout)
    assert "an earlier call has not returned" in str(written["a"])
    assert writes == []

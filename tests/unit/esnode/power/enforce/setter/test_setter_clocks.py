"""The agent can set and remove a GPU clock limit through the socket of its root helper."""

import socket
import threading

from esnode.drivers.limits.gpu import GpuLimits
from esnode.drivers.simulated.driver import SimulatedGpus
from esnode.power.enforce.setter import Journal, PowerSetter
from esnode.power.enforce.setter.messages import ClockLimitResult, SetClockLimit
from esnode.power.enforce.setter.remote import RemoteSetter, serve_setter


def test_a_clock_limit_is_set_and_removed_remotely(tmp_path):
    driver = SimulatedGpus(tmp_path / "machine.json", "h100x1")
    (gpu,) = driver.discover().gpus
    driver.set_load(gpu.uuid, 1.0)
    setter = PowerSetter([GpuLimits(driver)], Journal(tmp_path), deadline_seconds=30)
    agent_end, helper_end = socket.socketpair()
    helper = threading.Thread(
        target=serve_setter, args=(helper_end.recv, helper_end.sendall, setter)
    )
    with helper_end:
        helper.start()
        with agent_end:
            ask = RemoteSetter(agent_end).ask
            assert ask(SetClockLimit(device=gpu.uuid, megahertz=900)) == ClockLimitResult()
            assert driver.read(gpu).clock_sm_hertz == 900e6
            assert ask(SetClockLimit(device=gpu.uuid, megahertz=None)) == ClockLimitResult()
            assert driver.read(gpu).clock_sm_hertz > 1500e6
            assert not ask(SetClockLimit(device="GPU-none", megahertz=900)).may_have_changed
        helper.join()

"""Tests the agent's connection to its root helper, the small process that writes power limits."""

import contextlib
import queue
import socket
import threading

import pytest

from esnode.drivers.access import GpuAccess
from esnode.power.enforce.setter import ReadLimits, Refused, SetLimits, SetterUnavailable
from esnode.power.enforce.setter.helper import HelperClient, serve_helper


class Helper:
    """A fake of the root helper that sets power limits.

    It logs each request, and each closed connection.

    A request whose reason is "slow raise" blocks until the event `resume` is set.
    """

    def __init__(self, path):
        self.path, self.resume, self.events = str(path), threading.Event(), queue.Queue()

    def ask(self, request):
        if isinstance(request, SetLimits):
            if request.reason == "slow raise":
                self.resume.wait()
            self.events.put(request.reason)
        return Refused(reason="no devices")

    def serve(self, listener):
        with contextlib.suppress(OSError):
            serve_helper(listener, self, lambda: self.events.put("closed"))


@pytest.fixture
def helper(tmp_path):
    helper = Helper(tmp_path / "s")
    with socket.create_server(helper.path, family=socket.AF_UNIX) as listener:
        threading.Thread(target=helper.serve, args=(listener,), daemon=True).start()
        yield helper
        listener.shutdown(socket.SHUT_RDWR)


def write(reason):
    return SetLimits(limits=(), reason=reason, source="rack")


def test_a_write_that_timed_out_never_follows_a_newer_one(helper):
    client = HelperClient(helper.path, GpuAccess(), deadline_seconds=1.0)
    for reason in ("slow raise", "sent while the helper hangs"):
        with pytest.raises(SetterUnavailable, match="did not answer"):
            client.ask(write(reason))

    helper.resume.set()
    client.ask(write("reduction"))
    client.release()

    assert [one for one in helper.events.queue if one != "closed"] == ["slow raise", "reduction"]


def test_releasing_the_gpus_closes_them_in_the_helper(helper):
    access = GpuAccess()
    client = HelperClient(helper.path, access)
    client.ask(ReadLimits())

    access.block(600.0)
    access.close()

    assert helper.events.get(timeout=30) == "closed"
    with pytest.raises(SetterUnavailable, match="released"):
        client.ask(ReadLimits())

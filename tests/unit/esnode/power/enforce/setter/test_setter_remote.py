"""The code that writes power limits gives the same results through a socket as when called
directly.

A thread or a separate process serves the socket. The tests also cover a server that hangs or sends
invalid replies.
"""

import contextlib
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from cluster.base.codec import encode_document
from esnode.drivers.simulated.driver import SimulatedGpus
from esnode.model.readings.limits import EnforcedLimit, Limit, LimitWritten
from esnode.power.enforce.setter import (
    Journal,
    LimitsRead,
    LimitsSet,
    ListRanges,
    PowerSetter,
    RangesListed,
    ReadLimits,
    Refused,
    RemoteSetter,
    Reply,
    Request,
    SetLimits,
    SetterUnavailable,
    serve_setter,
)
from esnode.power.enforce.setter.messages import decode_reply, encode_request
from esnode.power.enforce.setter.remote import Setter
from tests.support.fakes.limit_devices import MemoryDevice, MemoryDevices

WAIT_SECONDS = 20.0


@contextmanager
def served(setter: Setter) -> Iterator[socket.socket]:
    """Serve requests for power limits in a thread, and yield the agent's end of the socket."""
    ours, theirs = socket.socketpair()

    def serve() -> None:
        with theirs:
            serve_setter(theirs.recv, theirs.sendall, setter)

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield ours
    finally:
        ours.close()
        thread.join(WAIT_SECONDS)
        assert not thread.is_alive()


def setter_of(folder: Path) -> PowerSetter:
    return PowerSetter([MemoryDevices({"a": MemoryDevice()})], Journal(folder))


def order(watts: int, device: str = "a") -> SetLimits:
    return SetLimits(limits=(Limit(device=device, watts=watts),), reason="a test", source="rack")


def test_remote_setter_matches_local_setter(tmp_path: Path) -> None:
    near = setter_of(tmp_path)
    with served(near) as ours:
        remote = RemoteSetter(ours, deadline_seconds=WAIT_SECONDS)

        ranges = remote.ask(ListRanges())
        written = remote.ask(order(400))
        read = remote.ask(ReadLimits())
        last = read.limits[-1].device
        assert [one.device for one in remote.ask(ReadLimits(device=last)).limits] == [last]

    assert ranges == near.ask(ListRanges())
    assert written == LimitsSet(
        outcomes=(LimitWritten(device="a", asked_watts=400, before_watts=700, enforced_watts=400),)
    )
    assert read == LimitsRead(
        limits=(EnforcedLimit(device="a", enforced_watts=400, requested_watts=400),)
    )


def test_threads_that_ask_at_once_each_get_their_own_answer(tmp_path: Path) -> None:
    replies: dict[int, Reply] = {}
    with served(setter_of(tmp_path)) as ours:
        remote = RemoteSetter(ours, deadline_seconds=WAIT_SECONDS)

        def ask(watts: int) -> None:
            replies[watts] = remote.ask(order(watts))

        threads = [threading.Thread(target=ask, args=(watts,)) for watts in range(300, 308)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(WAIT_SECONDS)

    assert len(replies) == 8
    for watts, reply in replies.items():
        assert isinstance(reply, LimitsSet)
        assert reply.outcomes[0].asked_watts == watts


def test_unresponsive_setter_is_permanently_unavailable() -> None:
    ours, theirs = socket.socketpair()
    with theirs:
        remote = RemoteSetter(ours, deadline_seconds=0.1)

        with pytest.raises(SetterUnavailable, match=r"did not answer within 0\.1 s"):
            remote.ask(ReadLimits())
        with pytest.raises(SetterUnavailable, match="did not answer"):
            remote.ask(ReadLimits())


def test_slow_partial_reply_does_not_extend_the_deadline() -> None:
    ours, theirs = socket.socketpair()
    stop = threading.Event()

    def dribble() -> None:
        theirs.sendall(struct.pack(">I", 1000))
        with contextlib.suppress(OSError):
            while not stop.wait(0.05):
                theirs.sendall(b"x")

    thread = threading.Thread(target=dribble)
    thread.start()
    try:
        with pytest.raises(SetterUnavailable, match="did not answer within"):
            RemoteSetter(ours, deadline_seconds=0.3).ask(ReadLimits())
    finally:
        stop.set()
        thread.join(WAIT_SECONDS)
        theirs.close()


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        pytest.param(b"", "the power helper closed the connection", id="nothing"),
        pytest.param(struct.pack(">I", 9) + b"half", "closed the connection", id="half-a-frame"),
        pytest.param(struct.pack(">I", 1 << 30), "exceeds the limit of 65536", id="endless"),
        pytest.param(
            struct.pack(">I", 4) + b"oops", "helper sent a malformed reply", id="no-message"
        ),
        pytest.param(
            struct.pack(">I", 3) + encode_document((1, 2)), "kind of message", id="a-request"
        ),
    ],
)
def test_invalid_reply_closes_the_connection(answer: bytes, reason: str) -> None:
    ours, theirs = socket.socketpair()
    theirs.sendall(answer)
    theirs.shutdown(socket.SHUT_WR)

    with theirs, pytest.raises(SetterUnavailable, match=reason):
        RemoteSetter(ours, deadline_seconds=WAIT_SECONDS).ask(ReadLimits())


def test_closed_client_raises_unavailable(tmp_path: Path) -> None:
    with served(setter_of(tmp_path)) as ours:
        remote = RemoteSetter(ours)
        remote.close()

        with pytest.raises(SetterUnavailable, match="was closed"):
            remote.ask(ReadLimits())


def read_reply(ours: socket.socket) -> Reply:
    with ours.makefile("rb") as stream:
        (length,) = struct.unpack(">I", stream.read(4))
        return decode_reply(stream.read(length))


def test_malformed_request_is_refused_and_the_next_is_served(tmp_path: Path) -> None:
    with served(setter_of(tmp_path)) as ours:
        ours.settimeout(WAIT_SECONDS)
        ours.sendall(struct.pack(">I", 4) + b"oops")
        refused = read_reply(ours)
        request = encode_request(ReadLimits())
        ours.sendall(struct.pack(">I", len(request)) + request)
        answered = read_reply(ours)

    assert isinstance(refused, Refused)
    assert isinstance(answered, LimitsRead)


def test_a_frame_that_is_too_long_is_refused_unread(tmp_path: Path) -> None:
    with served(setter_of(tmp_path)) as ours:
        ours.settimeout(WAIT_SECONDS)
        ours.sendall(struct.pack(">I", (1 << 32) - 1))

        refused = read_reply(ours)
        end = ours.recv(1)

    assert refused == Refused(reason="message of 4294967295 bytes exceeds the limit of 65536")
    assert end == b""


def test_disconnect_within_a_request_ends_the_serve_loop(tmp_path: Path) -> None:
    with served(setter_of(tmp_path)) as ours:
        ours.sendall(struct.pack(">I", 100) + b"half")


def test_disconnect_before_the_reply_ends_the_serve_loop(tmp_path: Path) -> None:
    entered, leave = threading.Event(), threading.Event()

    class Slow:
        def ask(self, request: Request) -> Reply:
            entered.set()
            leave.wait(WAIT_SECONDS)
            return Refused(reason="too late")

    with served(Slow()) as ours:
        request = encode_request(ReadLimits())
        ours.sendall(struct.pack(">I", len(request)) + request)
        entered.wait(WAIT_SECONDS)
        ours.close()
        leave.set()


PROCESS = """
import socket, sys
from pathlib import Path
from esnode.drivers.limits import GpuLimits
from esnode.drivers.simulated.driver import SimulatedGpus
from esnode.power.enforce.setter import Journal, PowerSetter, serve_setter

folder = Path(sys.argv[1])
gpus = GpuLimits(SimulatedGpus(folder / "machine", "h100x2"))
with socket.socket(fileno=int(sys.argv[2])) as theirs:
    serve_setter(theirs.recv, theirs.sendall, PowerSetter([gpus], Journal(folder)))
"""


def test_limits_outlive_the_setter_process(tmp_path: Path) -> None:
    ours, theirs = socket.socketpair()
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-c", PROCESS, str(tmp_path), str(theirs.fileno())],
            pass_fds=(theirs.fileno(),),
        )
    remote = RemoteSetter(ours, deadline_seconds=WAIT_SECONDS)
    try:
        listed = remote.ask(ListRanges())
        assert isinstance(listed, RangesListed)
        device = listed.ranges[0].device
        written = remote.ask(order(400, device))
        process.kill()
        process.wait(WAIT_SECONDS)
        with pytest.raises(SetterUnavailable):
            remote.ask(ReadLimits())
    finally:
        remote.close()
        process.kill()
        process.wait(WAIT_SECONDS)

    assert isinstance(written, LimitsSet)
    assert isinstance(written.outcomes[0], LimitWritten)
    witness = SimulatedGpus(tmp_path / "machine", "h100x2")
    gpu = next(gpu for gpu in witness.discover().gpus if gpu.uuid == device)
    assert witness.read(gpu).power_limit_requested_watts == 400.0
    assert (tmp_path / "power-setter.log").stat().st_mode & 0o777 == 0o600


def test_a_setter_process_ends_with_its_agent(tmp_path: Path) -> None:
    ours, theirs = socket.socketpair()
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-c", PROCESS, str(tmp_path), str(theirs.fileno())],
            pass_fds=(theirs.fileno(),),
        )

    ours.close()

    try:
        assert process.wait(WAIT_SECONDS) == 0
    finally:
        process.kill()
        process.wait(WAIT_SECONDS)

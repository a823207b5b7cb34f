"""Drives an I/O-free state machine over a UDP socket.

The state machine, the *core*, receives datagrams and timer calls, and returns *effects*: datagrams
to send, and other actions for the owner of the driver. The loop works as follows:

1. The loop wakes on input or a deadline and yields after `BATCH_COUNT` datagrams, so a flood delays
  timers and other tasks by at most one batch (about 10 ms).
2. Other tasks in the thread pass effects to `submit`, which executes them at once in FIFO order.
3. ICMP port unreachable errors come from the socket's error queue. The kernel repeats each error on
  the next send or receive, where it concerns another peer and is only counted.
4. Queueing delay is reported to the state machine. After a pause, or when a second behind, stale
  datagrams are discarded: late acks would cause suspicions and refutations that refill the queue.
5. Network errors are counted and never end the loop; state machine exceptions do.

`clock` should be CLOCK_BOOTTIME, so that gossip detects a system suspend. `unix_clock` must match
the kernel's receive timestamps.
"""

import errno
import math
import socket
import struct
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

import trio

from cluster.gossip.effects import Paused, Send
from cluster.gossip.inputs import Backlog, Datagram, Input, PortUnreachable
from cluster.gossip.messages import Address
from cluster.gossip.settings import DATAGRAM_BYTES_MAX
from cluster.transport.addresses import SocketAddress, read_socket_address, to_socket_address
from cluster.transport.binding import SO_TIMESTAMPNS
from cluster.transport.traffic import TrafficCounters

BATCH_COUNT = 64
"""Batching triples the measured receive rate under trio."""
_RECEIVE_BYTES = DATAGRAM_BYTES_MAX + 1
"""One extra byte detects oversized datagrams."""
FRESH_SECONDS = 0.25
"""Newer datagrams survive a flush: peers paused with this node may have resumed first."""
STALE_SECONDS = 1.0
"""Requests this old have already been retried."""
_DISCARDED_MAX = 8192
"""More than the socket's buffer holds."""
_CACHED_ADDRESSES_MAX = 8192
_SEND_ATTEMPTS = 3

_EXTENDED_ERROR = struct.Struct("=IBBBBII")
"""Number, origin, type, code, padding, info, data. Source: sock_extended_err, linux/errqueue.h."""
_ERROR_SPACE_BYTES = 256
_TIME = struct.Struct("=qq")
"""Seconds and nanoseconds. Source: struct timespec on 64-bit machines."""
_RECVERR_LEVELS = (socket.IPPROTO_IP, socket.IPPROTO_IPV6)
_ORIGIN_LOCAL = 1
_PORT_UNREACHABLE = {(2, 3, 3), (3, 1, 4)}
"""Origin, type, code: of ICMP and of ICMPv6. Source: RFC 792; RFC 4443, section 3.1."""

_OWN_SEND_ERRORS = (errno.EAGAIN, errno.ENOBUFS, errno.ENOMEM, errno.EMSGSIZE, errno.EPERM)
"""`sendto` errors about the current datagram; others may concern an earlier one."""


class Core[CoreEffectT](Protocol):
    """The driven state machine, such as `Swim` or `Peer`."""

    def receive(self, came: Input, now: float) -> Sequence[CoreEffectT]:
        """Handle a network input."""
        ...

    def advance(self, now: float) -> Sequence[CoreEffectT]:
        """Run due timers."""
        ...

    def deadline(self) -> float | None:
        """Return when `advance` is next due, on the same clock as `now`."""
        ...


class UdpDriver[EffectT]:
    """Drives one state machine over one UDP socket.

    Effects other than `Send` go in order to `carry_out`, which must not block and may call
    `submit`. The caller closes the socket after `run` ends.
    """

    def __init__(
        self,
        *,
        udp_socket: socket.socket,
        core: Core[EffectT],
        carry_out: Callable[[EffectT], None],
        clock: Callable[[], float],
        unix_clock: Callable[[], float],
    ) -> None:
        self._socket = udp_socket
        self._core = core
        self._carry_out = carry_out
        self._clock = clock
        self._unix_clock = unix_clock
        self._wait_scope = trio.CancelScope()
        self._core_deadline = math.inf
        self._due_seconds = math.inf
        self._effects: deque[EffectT] = deque()
        self._is_executing = False
        self._refused: deque[Address] = deque(maxlen=BATCH_COUNT)
        """Addresses that answered with port unreachable, and that the core has not been told about
        yet."""
        self._socket_addresses: dict[Address, SocketAddress | None] = {}
        self._sources: dict[SocketAddress, Address] = {}
        self._lag_max_seconds = 0.0
        self.address = read_socket_address(udp_socket.getsockname())
        """The bound address, with the actual port."""
        self.received = TrafficCounters()
        self.sent = TrafficCounters()
        self.errors_total: Counter[str] = Counter()
        """Counts by error name, such as `send-eperm` or `icmp-ehostunreach`."""
        self.lag_seconds = 0.0
        """How late the loop was for its latest deadline."""

    def take_lag_max_seconds(self) -> float:
        """Return and reset the maximum loop lag."""
        worst = self._lag_max_seconds
        self._lag_max_seconds = 0.0
        return worst

    def submit(self, effects: Iterable[EffectT]) -> None:
        """Execute effects produced outside the loop and update the timer."""
        self._execute(effects)
        self._set_timer()

    async def run(self) -> None:
        """Run the loop until cancelled."""
        while True:
            # Reuse the scope across reads: creating one costs as much as reading a datagram.
            with trio.CancelScope() as self._wait_scope:
                while True:
                    self._set_timer()
                    await trio.lowlevel.wait_readable(self._socket)
                    self._process()
            self._process()

    def _process(self) -> None:
        """Process input and due timers."""
        self._receive_batch()
        self._notify_refused()
        now = self._clock()
        if now >= self._due_seconds:
            self._note_lag(now - self._due_seconds)
            self._execute(self._core.advance(now))

    def _set_timer(self) -> None:
        """Set the timer to the next deadline, or to now if errors are pending."""
        deadline = self._core.deadline()
        core_deadline = math.inf if deadline is None else deadline
        now = self._clock()
        if core_deadline != self._core_deadline:
            self._core_deadline = core_deadline
            # A deadline that was already past when set does not count as lag.
            self._due_seconds = max(core_deadline, now)
        if self._refused:
            self._wait_scope.deadline = -math.inf
        else:
            self._wait_scope.deadline = trio.current_time() + max(0.0, self._due_seconds - now)

    def _note_lag(self, late_seconds: float) -> None:
        self.lag_seconds = late_seconds
        self._lag_max_seconds = max(self._lag_max_seconds, late_seconds)

    def _execute(self, effects: Iterable[EffectT]) -> None:
        """Execute effects in order. A reentrant call only queues its effects for the outer one."""
        self._effects.extend(effects)
        if self._is_executing:
            return
        self._is_executing = True
        try:
            while self._effects:
                effect = self._effects.popleft()
                if isinstance(effect, Send):
                    self._send(effect.to, effect.datagram)
                    continue
                if isinstance(effect, Paused):
                    self._discard_stale("slept-through")
                self._carry_out(effect)
        finally:
            self._is_executing = False

    def _receive_batch(self) -> None:
        for count in range(BATCH_COUNT):
            try:
                data, sender = self._read(is_oldest=count == 0)
            except BlockingIOError:
                if count == 0:
                    # Woken by the error queue, or by a datagram whose checksum was wrong.
                    self._read_errors()
                return
            except OSError:
                # An earlier send of ours failed; the error queue says which and why.
                self._read_errors()
                continue
            self.received.count(data)
            received = Datagram(source=self._address_of(sender), data=data)
            self._execute(self._core.receive(received, self._clock()))

    def _read(self, *, is_oldest: bool) -> tuple[bytes, SocketAddress]:
        """Read a datagram, measuring queueing delay on the first of a batch."""
        if not is_oldest:
            return self._socket.recvfrom(_RECEIVE_BYTES)
        data, ancillary, _, sender = self._socket.recvmsg(_RECEIVE_BYTES, _ERROR_SPACE_BYTES)
        arrival_seconds = _arrival_seconds(ancillary)
        waited_seconds = self._unix_clock() - arrival_seconds
        if arrival_seconds and waited_seconds > FRESH_SECONDS:
            self._execute(self._core.receive(Backlog(waited_seconds=waited_seconds), self._clock()))
            if waited_seconds > STALE_SECONDS:
                self._discard_stale("too-late")
        return data, sender

    def _discard_stale(self, reason: str) -> None:
        """Discard queued datagrams older than `FRESH_SECONDS`."""
        fresh_seconds = self._unix_clock() - FRESH_SECONDS
        for _ in range(_DISCARDED_MAX):
            try:
                _, ancillary, _, _ = self._socket.recvmsg(0, _ERROR_SPACE_BYTES, socket.MSG_PEEK)
                if _arrival_seconds(ancillary) >= fresh_seconds:
                    return
                self._socket.recv(1)
            except OSError:
                return
            self.errors_total[reason] += 1

    def _notify_refused(self) -> None:
        for _ in range(len(self._refused)):
            self._execute(
                self._core.receive(PortUnreachable(address=self._refused.popleft()), self._clock())
            )

    def _send(self, to: Address, datagram: bytes) -> None:
        destination = self._socket_address_of(to)
        if destination is None:
            self.errors_total["send-no-address"] += 1
            return
        for _ in range(_SEND_ATTEMPTS):
            try:
                self._socket.sendto(datagram, destination)
            except OSError as error:
                number = error.errno or 0
                concerns_earlier_send = self._read_errors() or number == errno.ECONNREFUSED
                if concerns_earlier_send and number not in _OWN_SEND_ERRORS:
                    continue
                self.errors_total[f"send-{_error_name(number)}"] += 1
                return
            self.sent.count(datagram)
            return
        self.errors_total["send-errors-of-earlier"] += 1

    def _read_errors(self) -> bool:
        """Drain the error queue; return whether it had entries."""
        for count in range(BATCH_COUNT):
            try:
                _, ancillary, _, destination = self._socket.recvmsg(
                    0, _ERROR_SPACE_BYTES, socket.MSG_ERRQUEUE
                )
            except OSError:
                return count > 0
            for level, _, data in ancillary:
                if level in _RECVERR_LEVELS and len(data) >= _EXTENDED_ERROR.size:
                    self._note_error(data, destination)
        return True

    def _note_error(self, data: bytes, destination: SocketAddress) -> None:
        number, origin, kind, code, *_ = _EXTENDED_ERROR.unpack_from(data)
        if origin == _ORIGIN_LOCAL:
            return  # already reported by `sendto`
        self.errors_total[f"icmp-{_error_name(number)}"] += 1
        if number == errno.ECONNREFUSED and (origin, kind, code) in _PORT_UNREACHABLE:
            self._refused.append(self._address_of(destination))

    def _socket_address_of(self, address: Address) -> SocketAddress | None:
        if address not in self._socket_addresses:
            if len(self._socket_addresses) >= _CACHED_ADDRESSES_MAX:
                self._socket_addresses.clear()
            self._socket_addresses[address] = to_socket_address(address, self._socket.family)
        return self._socket_addresses[address]

    def _address_of(self, socket_address: SocketAddress) -> Address:
        if socket_address not in self._sources:
            if len(self._sources) >= _CACHED_ADDRESSES_MAX:
                self._sources.clear()
            self._sources[socket_address] = read_socket_address(socket_address)
        return self._sources[socket_address]


def _arrival_seconds(ancillary: Iterable[tuple[int, int, bytes]]) -> float:
    """Return the kernel's receive timestamp in Unix seconds, or 0 if absent."""
    for level, kind, data in ancillary:
        if (level, kind) == (socket.SOL_SOCKET, SO_TIMESTAMPNS) and len(data) >= _TIME.size:
            seconds, nanoseconds = _TIME.unpack_from(data)
            return float(seconds + nanoseconds / 1e9)
    return 0.0


def _error_name(number: int) -> str:
    return errno.errorcode.get(number, "unknown").lower()

"""Per-queue packet drop counters from the ethtool ioctl.

Names vary by driver, and most drivers have none. A counter is used only if its name gives queue,
direction and drop; deliberate XDP drops are excluded. Source: linux/ethtool.h; the drivers
virtio_net, veth, mlx4, mlx5, ionic, bnxt_en and gve.
"""

import ctypes
import mmap
import re
import socket
import struct
from collections.abc import Callable, Iterator

from cluster.base import system

QueueDrop = tuple[str, str, int]
"""(queue, counter name without the queue number, packets)."""

ETHTOOL = 0x8946
"""SIOCETHTOOL."""
GET_STRINGS = 0x1B
GET_STATS = 0x1D
_STATS = 1
"""ETH_SS_STATS."""
_REQUEST = struct.Struct("=16sQ16x")
"""struct ifreq."""
# The headers of struct ethtool_gstrings (command, string set, count) and struct ethtool_stats
# (command, count). The names or the 64-bit values follow them.
_STRINGS = struct.Struct("=III")
_VALUES = struct.Struct("=II")
NAME_BYTES = 32

BUFFER_BYTES = 8 << 20
"""The kernel ignores the buffer size, so allow 100 times the largest known output. Untouched pages
use no memory.
"""

_WAY = r"(?P<way>rx|tx)"
_QUEUE = r"(?P<queue>\d+)"
_WORD = r"(?P<word>(?=\w*(?:drop|discard))\w++)"
# Examples, in order: "rx_queue_0_drops", "[0]: rx_discards" and "rx_dropped_pkt[0]".
_LOSSES = (
    re.compile(rf"{_WAY}(?:_queue_|_|-|q)?{_QUEUE}[_.]{_WORD}"),
    re.compile(rf"\[{_QUEUE}\]: {_WAY}_{_WORD}"),
    re.compile(rf"{_WAY}_{_WORD}\[{_QUEUE}\]"),
)

Ioctl = Callable[[int, int, bytes], object]
"""Signature of `fcntl.ioctl`, replaceable in tests."""


def read_queue_drops(interface: str, ioctl: Ioctl = system.ioctl) -> tuple[QueueDrop, ...] | None:
    """Return drop counters per queue, including zeros; None if the driver has none."""
    with (
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock,
        mmap.mmap(-1, BUFFER_BYTES, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS) as buffer,
    ):
        anchor = ctypes.c_char.from_buffer(buffer)
        request = _REQUEST.pack(interface.encode()[:15], ctypes.addressof(anchor))
        del anchor  # the mapping keeps its address until closed
        try:
            _STRINGS.pack_into(buffer, 0, GET_STRINGS, _STATS, 0)
            ioctl(sock.fileno(), ETHTOOL, request)
            losses = tuple(_find_losses(buffer))
            if not losses:
                return None
            _VALUES.pack_into(buffer, 0, GET_STATS, 0)
            ioctl(sock.fileno(), ETHTOOL, request)
        except OSError:
            return None  # this driver has no statistics, or the interface is gone
        count = _VALUES.unpack_from(buffer)[1]
        return tuple(
            (queue, word, struct.unpack_from("=Q", buffer, _VALUES.size + 8 * index)[0])
            for index, queue, word in losses
            if index < count
        )


def _find_losses(buffer: mmap.mmap) -> Iterator[tuple[int, str, str]]:
    """Yield (index, queue, name) for each per-queue drop counter."""
    count = _STRINGS.unpack_from(buffer)[2]
    names = buffer[_STRINGS.size : _STRINGS.size + NAME_BYTES * count]
    if b"drop" not in names and b"discard" not in names:
        return
    for index in range(len(names) // NAME_BYTES):
        cell = names[index * NAME_BYTES : (index + 1) * NAME_BYTES]
        name = cell.partition(b"\0")[0].decode("ascii", "replace").strip()
        found = next((match for pattern in _LOSSES if (match := pattern.fullmatch(name))), None)
        if found is not None and "xdp" not in name:
            yield index, found["queue"], f"{found['way']}_{found['word']}"

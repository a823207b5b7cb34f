"""Interface and TCP counters of the host's network namespace."""

import re
from functools import lru_cache, partial

from cluster.base.structs import dataclass, replace
from esnode.drivers.descriptor_cache import DescriptorCache
from esnode.drivers.files import (
    Unreadable,
    list_folder,
    parse_count,
    parse_counts,
    parse_whole,
    read_number,
    read_text,
)
from esnode.model.readings.host import Absence, InterfaceReading, NetworkReading, SoftnetReading
from esnode.telemetry.collectors.base import CollectFailed
from esnode.telemetry.collectors.exclusions import is_excluded
from esnode.telemetry.collectors.root import HostRoot, note_missing, read_section
from esnode.telemetry.collectors.sockets import read_conntrack, read_sockets

BYTES_PER_MEGABIT = 125_000.0

_UNKNOWN_SPEEDS = frozenset({65_535, 4_294_967_295})
"""-1 as older drivers print it, in 16 and 32 bits."""

_COLUMNS = 16
_SOFTNET_COLUMNS = 3
_HEXADECIMAL = re.compile(r"[0-9a-f]{1,16}")
_TCP_WORDS = {
    "tcp_retransmitted_segments_total": "RetransSegs",
    "tcp_sent_segments_total": "OutSegs",
    "tcp_received_segments_total": "InSegs",
    "tcp_connections_established": "CurrEstab",
}
_EXTENDED_WORDS = {"tcp_listen_drops_total": "ListenDrops"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    """An interface's link state from sysfs."""

    is_up: bool | None = None
    speed_bytes_per_second: float | None = None
    mtu_bytes: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Interfaces:
    """Parsed `/proc/net/dev`."""

    counters: dict[str, list[int]]
    damaged: tuple[str, ...]


def parse_net_dev(text: str) -> Interfaces | None:
    """Parse `/proc/net/dev` (proc(5)); ``None`` if it lists no interface."""
    counters: dict[str, list[int]] = {}
    damaged: list[str] = []
    for line in text.splitlines():
        # Split at the last colon: alias names contain one, and no space need follow it.
        name, colon, rest = line.rpartition(":")
        name = name.strip()
        if not colon or not name or "|" in line:
            continue
        counts = [count for count in parse_counts(rest.split()) if count is not None]
        # The line is damaged if it has too few columns, or a column that is not a count.
        if len(counts) < _COLUMNS or len(counts) != len(rest.split()):
            damaged.append(name)
        else:
            counters[name] = counts
    if not counters and not damaged:
        return None
    return Interfaces(counters=counters, damaged=tuple(damaged))


_RowCache = dict[str, tuple[str, str, dict[str, int]]]
"""(header line, value line, parsed counters) by protocol."""


def parse_protocols(text: str, cache: _RowCache | None = None) -> dict[str, int] | None:
    """Parse `/proc/net/snmp` or `netstat` into counters such as ``Tcp_InSegs``.

    Returns ``None`` if there are none. `cache` caches parsed rows, most of which rarely change.
    """
    cache = {} if cache is None else cache
    counters: dict[str, int] = {}
    # Each protocol has two lines: the counters' names, then their values.
    header = ""
    for line in text.splitlines():
        protocol, _, values = line.partition(" ")
        if protocol and protocol == header.partition(" ")[0]:
            cached_header, cached_values, parsed = cache.get(protocol, (None, None, {}))
            if cached_header != header or cached_values != values:
                counts = zip(_columns(header), parse_counts(values.split()), strict=False)
                parsed = {name: count for name, count in counts if count is not None}
                cache[protocol] = (header, values, parsed)
            counters |= parsed
            header = ""
        else:
            header = line
    return counters or None


@lru_cache(maxsize=64)  # headers are constant for a given kernel
def _columns(header: str) -> tuple[str, ...]:
    protocol, *names = header.split()
    return tuple(f"{protocol.rstrip(':')}_{name}" for name in names)


def parse_softnet(text: str) -> tuple[SoftnetReading, ...] | None:
    """Parse `softnet_stat`: one hexadecimal row per CPU, with its ID in column 13 if present.

    Source: kernel, net/core/net-procfs.c (softnet_seq_show).
    """
    readings = []
    for number, line in enumerate(text.splitlines()):
        words = line.split()
        if len(words) < _SOFTNET_COLUMNS or not all(map(_HEXADECIMAL.fullmatch, words)):
            return None
        counts = [int(word, 16) for word in words]
        readings.append(
            SoftnetReading(
                cpu=counts[12] if len(counts) > 12 else number,
                processed_total=counts[0],
                dropped_total=counts[1],
                squeezed_total=counts[2],
            )
        )
    return tuple(readings) or None


class NetworkCollector:
    """Reads the interfaces and TCP counters of one host."""

    name = "network"

    def __init__(self, root: HostRoot, *, exclude: tuple[str, ...] = ()) -> None:
        self._root = root
        self._exclude = exclude
        self._read_link_file = DescriptorCache()
        self._parse_protocols = partial(parse_protocols, cache={})
        self._net = ""
        """Cached procfs directory of the host's network namespace; empty until found."""

    def read(self) -> NetworkReading:
        """Read network counters.

        Raises:
            CollectFailed: neither interfaces nor TCP counters could be read.
        """
        absent: list[Absence] = []
        net = self._net or self._find_net()
        interfaces = read_section(f"{net}/dev", parse_net_dev, what="interfaces", absent=absent)
        is_host_namespace = interfaces is not None and net != self._root.proc("net")
        self._net = net if is_host_namespace else ""
        tcp = read_section(f"{net}/snmp", self._parse_protocols, what="tcp", absent=absent)
        extended = read_section(
            f"{net}/netstat", self._parse_protocols, what="tcp_listen_drops_total", absent=absent
        )
        # softnet_stat is host-wide in every namespace.
        softnet = read_section(f"{net}/softnet_stat", parse_softnet, what="softnet", absent=absent)
        if interfaces is None and tcp is None and extended is None:
            raise CollectFailed(absent[0].reason)
        segments = tcp or {}
        drops = extended or {}
        tracking, tracked_max = read_conntrack(self._root, net)
        reading = NetworkReading(
            tcp_retransmitted_segments_total=segments.get("Tcp_RetransSegs"),
            tcp_sent_segments_total=segments.get("Tcp_OutSegs"),
            tcp_received_segments_total=segments.get("Tcp_InSegs"),
            tcp_connections_established=segments.get("Tcp_CurrEstab"),
            tcp_listen_drops_total=drops.get("TcpExt_ListenDrops"),
            softnet=softnet or (),
            protocols=(*segments.items(), *drops.items()),
            sockets=tuple(read_sockets(net).items()),
            tracking=tuple(tracking.items()),
            tracked_connections_max=tracked_max,
        )
        if tcp is not None:
            note_missing(_TCP_WORDS, reading, path=f"{net}/snmp", absent=absent)
        if extended is not None:
            note_missing(_EXTENDED_WORDS, reading, path=f"{net}/netstat", absent=absent)
        interface_readings = (
            self._read_interfaces(interfaces, f"{net}/dev", absent) if interfaces else ()
        )
        return replace(reading, interfaces=interface_readings, absent=tuple(absent))

    def _find_net(self) -> str:
        """Return PID 1's net directory (the host's namespace) if readable, else the agent's.

        `<procfs>/net` follows the reader, so in a container it shows the container even when
        the host's `/proc` is mounted there.
        """
        init_net = self._root.proc("1/net")
        is_readable = not isinstance(read_text(f"{init_net}/dev"), Unreadable)
        return init_net if is_readable else self._root.proc("net")

    def _read_interfaces(
        self, interfaces: Interfaces, path: str, absent: list[Absence]
    ) -> tuple[InterfaceReading, ...]:
        absent.extend(
            Absence(what=f"interface:{name}", reason=f"{path} has a malformed line for {name!r}")
            for name in interfaces.damaged
        )
        listed = list_folder(self._root.sys("class/net"))
        if isinstance(listed, Unreadable):
            absent.append(Absence(what="links", reason=listed.reason))
            listed = ()
        in_sysfs = frozenset(listed)
        self._read_link_file.begin_round()
        readings: list[InterfaceReading] = []
        for name, counts in sorted(interfaces.counters.items()):
            if is_excluded(name, self._exclude):
                continue
            link = self._read_link(name) if name in in_sysfs else Link()
            readings.append(
                InterfaceReading(
                    interface=name,
                    # A line of /proc/net/dev has eight columns for receiving, then eight for
                    # transmitting.
                    receive_bytes_total=counts[0],
                    receive_packets_total=counts[1],
                    receive_errors_total=counts[2],
                    receive_dropped_total=counts[3],
                    transmit_bytes_total=counts[8],
                    transmit_packets_total=counts[9],
                    transmit_errors_total=counts[10],
                    transmit_dropped_total=counts[11],
                    is_up=link.is_up,
                    speed_bytes_per_second=link.speed_bytes_per_second,
                    mtu_bytes=link.mtu_bytes,
                    columns=tuple(counts[:_COLUMNS]),
                    receive_overruns_total=self._read_overruns(name, counts),
                )
            )
        return tuple(readings)

    def _read_overruns(self, interface: str, counts: list[int]) -> int:
        """Count the packets for which the card or its driver had no room.

        `/proc/net/dev` adds the missed packets to the frames that no protocol wanted. Some drivers
        count an overrun as both missed and a FIFO error.
        """
        dropped, fifo_errors = counts[3:5]
        if not dropped:
            return fifo_errors
        path = self._root.sys(f"class/net/{interface}/statistics/rx_missed_errors")
        missed = read_number(path, parse_count, self._read_link_file)
        return fifo_errors if isinstance(missed, Unreadable) else max(fifo_errors, missed)

    def _read_link(self, interface: str) -> Link:
        """Read the link state.

        Missing values are not reported in `absent`: `speed` is unreadable on down or virtual links.
        """
        folder = self._root.sys(f"class/net/{interface}")
        state = self._read_link_file(f"{folder}/operstate")
        state = "" if isinstance(state, Unreadable) else state.strip()
        speed = read_number(f"{folder}/speed", parse_whole, self._read_link_file)
        mtu = read_number(f"{folder}/mtu", parse_count, self._read_link_file)
        speed_bytes_per_second = None
        if not isinstance(speed, Unreadable) and speed > 0 and speed not in _UNKNOWN_SPEEDS:
            speed_bytes_per_second = speed * BYTES_PER_MEGABIT
        return Link(
            is_up=None if state in ("", "unknown") else state == "up",
            speed_bytes_per_second=speed_bytes_per_second,
            mtu_bytes=None if isinstance(mtu, Unreadable) else mtu,
        )

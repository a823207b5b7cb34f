"""Slowly polled network collector: links, bonds, ARP and NFS.

Sources: kernel documentation, ABI/testing/sysfs-class-net and networking/bonding;
net/sunrpc/stats.c and include/linux/nfs4.h (NFSPROC4_CLNT_*) for the order of the operations.
"""

import os
import socket
from collections import Counter
from collections.abc import Callable, Iterable, Iterator

from esnode.drivers.ethtool import QueueDrop, read_queue_drops
from esnode.drivers.files import Unreadable, list_folder, parse_count, read_number, read_text
from esnode.model.readings.host import Absence
from esnode.model.readings.system import BondReading, LinkReading, NetworkDetail, NfsReading
from esnode.telemetry.collectors.exclusions import is_excluded
from esnode.telemetry.collectors.root import HostRoot, require_sysfs
from esnode.telemetry.collectors.sockets import parse_hexadecimal, parse_protocols_6

LINK_TEXTS = ("address", "broadcast", "duplex", "ifalias", "operstate")
NFS_OPERATIONS = {
    "3": (
        "Null", "GetAttr", "SetAttr", "Lookup", "Access", "ReadLink", "Read", "Write", "Create",
        "MkDir", "SymLink", "MkNod", "Remove", "RmDir", "Rename", "Link", "ReadDir", "ReadDirPlus",
        "FsStat", "FsInfo", "PathConf", "Commit",
    ),
    "4": (
        "Null", "Read", "Write", "Commit", "Open", "OpenConfirm", "OpenNoattr", "OpenDowngrade",
        "Close", "Setattr", "FsInfo", "Renew", "SetClientID", "SetClientIDConfirm", "Lock", "Lockt",
        "Locku", "Access", "Getattr", "Lookup", "LookupRoot", "Remove", "Rename", "Link", "Symlink",
        "Create", "Pathconf", "StatFs", "ReadLink", "ReadDir", "ServerCaps", "DelegReturn",
        "GetACL", "SetACL", "FsLocations", "ReleaseLockowner", "Secinfo", "FsidPresent",
        "ExchangeID", "CreateSession", "DestroySession", "Sequence", "GetLeaseTime",
        "ReclaimComplete", "LayoutGet", "GetDeviceInfo", "LayoutCommit", "LayoutReturn",
        "SecinfoNoName", "TestStateID", "FreeStateID", "GetDeviceList", "BindConnToSession",
        "DestroyClientID", "Seek", "Allocate", "DeAllocate", "LayoutStats", "Clone",
    ),
}  # fmt: skip
"""By version of the protocol, in the kernel's order and as node_exporter spells them."""


def parse_neighbours(text: str) -> tuple[tuple[str, int], ...]:
    """Count `/proc/net/arp` entries by interface."""
    lines = (line.split() for line in text.splitlines()[1:])
    return tuple(sorted(Counter(words[-1] for words in lines if len(words) >= 6).items()))


def parse_udp_queues(text: str) -> tuple[int, int]:
    """Return the (receive, transmit) bytes queued in `/proc/net/udp`."""
    received = 0
    sent = 0
    for line in text.splitlines()[1:]:
        words = line.split()
        if len(words) <= 4:
            continue
        # The fifth column is `tx_queue:rx_queue`, in hexadecimal.
        transmit, _, receive = words[4].partition(":")
        sent += parse_hexadecimal(transmit) or 0
        received += parse_hexadecimal(receive) or 0
    return received, sent


def parse_nfs(text: str) -> NfsReading | None:
    """Parse NFS client counters; ``None`` if malformed."""
    lines = {}
    for line in text.splitlines():
        name, *words = line.split() or [""]
        counts = [count for word in words if (count := parse_count(word)) is not None]
        if len(counts) == len(words):
            lines[name] = counts
    net = lines.get("net", [])
    rpc = lines.get("rpc", [])
    if len(net) != 4 or len(rpc) != 3:
        return None
    requests = tuple(
        (version, operation, count)
        for version, operations in NFS_OPERATIONS.items()
        # The first number is the field count; newer kernels report more operations.
        for operation, count in zip(operations, lines.get(f"proc{version}", [])[1:], strict=False)
    )
    _, datagrams, messages, connections = net
    calls, retransmissions, authentication_refreshes = rpc
    return NfsReading(
        connections_total=connections,
        datagrams_total=datagrams,
        messages_total=messages,
        calls_total=calls,
        retransmissions_total=retransmissions,
        authentication_refreshes_total=authentication_refreshes,
        requests=requests,
    )


ReadDrops = Callable[[str], tuple[QueueDrop, ...] | None]


class NetworkDetailCollector:
    """Reads link, bond, ARP, UDP queue and NFS statistics."""

    name = "network_detail"

    def __init__(
        self,
        root: HostRoot,
        *,
        read_drops: ReadDrops = read_queue_drops,
        exclude: tuple[str, ...] = (),
    ) -> None:
        self._root = root
        self._exclude = exclude
        self._read_drops = read_drops

    def read(self) -> NetworkDetail:
        """Read network details; raise `CollectFailed` without sysfs."""
        require_sysfs(self._root)
        absent: list[Absence] = []
        base = self._root.sys("class/net")
        names = list_folder(base)
        if isinstance(names, Unreadable):
            absent.append(Absence(what="links", reason=names.reason))
            names = ()
        names = tuple(filter(self._is_wanted, names))
        bonds = filter(self._is_wanted, self._text(f"{base}/bonding_masters").split())
        arp_table = self._read_net("arp")
        if arp_table is None:
            reason = "/proc/net/arp cannot be read"
            absent.append(Absence(what="neighbours", reason=reason))
        return NetworkDetail(
            links=tuple(
                link for name in names if (link := self._read_link(f"{base}/{name}", name))
            ),
            bonds=tuple(map(self._read_bond, bonds)),
            neighbours=tuple(
                (interface, count)
                for interface, count in parse_neighbours(arp_table or "")
                if self._is_wanted(interface)
            ),
            udp_queues_bytes=tuple(self._read_queues()),
            queue_drops=tuple(self._read_queue_drops(names, absent)),
            protocols_6=tuple(parse_protocols_6(self._read_net("snmp6") or "").items()),
            nfs=parse_nfs(self._read_net("rpc/nfs") or ""),  # missing where nothing is mounted
            absent=tuple(absent),
        )

    def _is_wanted(self, interface: str) -> bool:
        return not is_excluded(interface, self._exclude)

    def _read_net(self, name: str) -> str | None:
        """Read a procfs net file, preferring the host's namespace (PID 1)."""
        for folder in ("1/net", "net"):
            text = read_text(self._root.proc(f"{folder}/{name}"))
            if not isinstance(text, Unreadable):
                return text
        return None

    def _read_queues(self) -> list[tuple[str, str, int]]:
        queues = []
        for version, name in (("v4", "udp"), ("v6", "udp6")):
            text = self._read_net(name)
            if text is not None:
                received, sent = parse_udp_queues(text)
                queues += [(version, "rx", received), (version, "tx", sent)]
        return queues

    def _read_queue_drops(
        self, names: Iterable[str], absent: list[Absence]
    ) -> Iterator[tuple[str, str, str, int]]:
        """Yield per-queue drops of physical NICs."""
        for name in names:
            folder = self._root.sys(f"class/net/{name}")
            if not os.path.exists(f"{folder}/device"):
                continue
            drops = None
            reason = "the interface is in another network namespace"
            if self._count(f"{folder}/ifindex") == _index_of(name):
                drops = self._read_drops(name)
                reason = "the driver has no per-queue drop counters; see `ethtool -S`"
            if drops is None:
                absent.append(Absence(what=f"queue_drops:{name}", reason=reason))
            for queue, counter, packets in drops or ():
                if packets:  # omit zeros: NICs have hundreds of queues
                    yield name, queue, counter, packets

    def _read_link(self, folder: str, name: str) -> LinkReading | None:
        texts = tuple((file, self._text(f"{folder}/{file}")) for file in LINK_TEXTS)
        if not any(text for _, text in texts):
            return None  # a file such as `bonding_masters`, or an interface that has just gone
        carrier = self._count(f"{folder}/carrier")
        return LinkReading(
            interface=name,
            texts=tuple((file, text) for file, text in texts if text),
            has_carrier=None if carrier is None else carrier == 1,
            carrier_ups_total=self._count(f"{folder}/carrier_up_count"),
            carrier_downs_total=self._count(f"{folder}/carrier_down_count"),
            carrier_changes_total=self._count(f"{folder}/carrier_changes"),
            unwanted_packets_total=self._count(f"{folder}/statistics/rx_nohandler"),
            queue_length_max=self._count(f"{folder}/tx_queue_len"),
            is_wired=os.path.exists(f"{folder}/device")
            and not os.path.exists(f"{folder}/phy80211"),
        )

    def _read_bond(self, name: str) -> BondReading:
        folder = self._root.sys(f"class/net/{name}")
        links = self._text(f"{folder}/bonding/slaves").split()
        states = [
            # The second name is older than Linux 3.19; some kernels have both.
            self._text(f"{folder}/lower_{link}/bonding_slave/mii_status")
            or self._text(f"{folder}/slave_{link}/bonding_slave/mii_status")
            for link in links
        ]
        links_up = states.count("up") if all(states) else None
        return BondReading(bond=name, links=len(links), links_up=links_up)

    def _text(self, path: str) -> str:
        text = read_text(path)
        return "" if isinstance(text, Unreadable) else text.strip()

    def _count(self, path: str) -> int | None:
        value = read_number(path, parse_count, read_text)
        return None if isinstance(value, Unreadable) else value


def _index_of(interface: str) -> int | None:
    """Return the interface's index in the agent's network namespace, or None."""
    try:
        return socket.if_nametoindex(interface)
    except OSError:
        return None

"""InfiniBand and RoCE port collector.

Source: kernel documentation, ABI/stable/sysfs-class-infiniband.
"""

import re

from esnode.drivers.descriptor_cache import DescriptorCache
from esnode.drivers.files import Unreadable, list_folder, parse_count, read_number
from esnode.model.readings.hardware import Counters, RdmaPortReading, RdmaReading
from esnode.model.readings.host import Absence
from esnode.telemetry.collectors.root import HostRoot, require_sysfs

BYTES_PER_WORD = 4
"""Port data are counted in words of four bytes, by RoCE adapters too."""

_GIGABITS = re.compile(r"(\d{1,7}(?:\.\d{1,3})?) Gb/sec")
_STATE = re.compile(r"(\d{1,3}):")


class RdmaCollector:
    """Reads every port of every RDMA adapter."""

    name = "rdma"

    def __init__(self, root: HostRoot) -> None:
        self._root = root
        self._read_file = DescriptorCache()

    def read(self) -> RdmaReading:
        """Read all ports; a lack of adapters is reported in `absent`.

        Raises:
            CollectFailed: there is no sysfs.
        """
        self._read_file.begin_round()
        require_sysfs(self._root)
        base = self._root.sys("class/infiniband")
        devices = list_folder(base)
        if isinstance(devices, Unreadable) or not devices:
            reason = f"no RDMA adapter: {base} lists none (needs a driver: mlx5_ib, irdma ...)"
            return RdmaReading(absent=(Absence(what="rdma", reason=reason),))
        absent: list[Absence] = []
        ports: list[RdmaPortReading] = []
        adapters = []
        for device in devices:
            kind, firmware, board = (
                self._text(f"{base}/{device}/{file}") for file in ("hca_type", "fw_ver", "board_id")
            )
            adapters.append((device, kind, firmware, board))
            numbers = list_folder(f"{base}/{device}/ports")
            if isinstance(numbers, Unreadable):
                absent.append(Absence(what=f"rdma:{device}", reason=numbers.reason))
                continue
            ports += [
                self._read_port(f"{base}/{device}/ports/{port}", device, port, absent)
                for port in numbers
            ]
        return RdmaReading(ports=tuple(ports), adapters=tuple(adapters), absent=tuple(absent))

    def _read_port(
        self, folder: str, device: str, port: str, absent: list[Absence]
    ) -> RdmaPortReading:
        counters = self._counters(f"{folder}/counters", f"{device}:{port}", absent)
        wide = self._counters(f"{folder}/counters_ext", "", absent)
        hardware = self._counters(f"{folder}/hw_counters", "", absent)
        rate = _GIGABITS.match(self._text(f"{folder}/rate"))
        by_name = dict(counters)
        by_wide_name = dict(wide)

        def count(name: str) -> int | None:
            # The 32-bit counter may saturate, and the 64-bit one may be stuck at 0.
            both = (by_name.get(name), by_wide_name.get(f"{name}_64"))
            return max((value for value in both if value is not None), default=None)

        return RdmaPortReading(
            device=device,
            port=port,
            link_layer=self._text(f"{folder}/link_layer"),
            state_number=self._state(f"{folder}/state"),
            physical_state_number=self._state(f"{folder}/phys_state"),
            rate_bytes_per_second=float(rate[1]) * 1e9 / 8 if rate else None,
            receive_bytes_total=_bytes_of(count("port_rcv_data")),
            transmit_bytes_total=_bytes_of(count("port_xmit_data")),
            receive_packets_total=count("port_rcv_packets"),
            transmit_packets_total=count("port_xmit_packets"),
            counters=counters,
            wide_counters=wide,
            hardware_counters=hardware,
        )

    def _text(self, path: str) -> str:
        text = self._read_file(path)
        return "" if isinstance(text, Unreadable) else " ".join(text.split())

    def _state(self, path: str) -> int | None:
        match = _STATE.match(self._text(path))
        return int(match[1]) if match else None

    def _counters(self, folder: str, what: str, absent: list[Absence]) -> Counters:
        """Read all counters in a directory; report unreadable ones if `what` is set."""
        names = list_folder(folder)
        if isinstance(names, Unreadable):
            if what:
                absent.append(Absence(what=f"rdma:{what}", reason=names.reason))
            return ()
        counters = []
        for name in names:
            count = read_number(f"{folder}/{name}", parse_count, self._read_file)
            if not isinstance(count, Unreadable):
                counters.append((name, count))
            elif what and "N/A" not in count.reason:  # most iWARP counters are N/A
                absent.append(Absence(what=f"rdma:{what}:{name}", reason=count.reason))
        return tuple(counters)


def _bytes_of(words: int | None) -> int | None:
    return None if words is None else words * BYTES_PER_WORD

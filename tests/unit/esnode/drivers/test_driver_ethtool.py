"""Packet drops by queue, read through a fake ethtool ioctl."""

import ctypes
import struct
from collections.abc import Callable
from pathlib import Path

import pytest

from esnode.drivers.ethtool import ETHTOOL, GET_STATS, GET_STRINGS, NAME_BYTES, read_queue_drops
from esnode.telemetry.collectors.network_detail import NetworkDetailCollector
from tests.support.builders.host_trees import root_of, write_tree


def kernel(names: dict[str, int]) -> Callable[[int, int, bytes], int]:
    def ioctl(descriptor: int, request: int, text: bytes) -> int:
        interface, address = struct.unpack("=16sQ16x", text)
        assert (request, interface.rstrip(b"\0")) == (ETHTOOL, b"eth0")
        command = ctypes.c_uint32.from_address(address).value
        if command == GET_STRINGS:
            cells = b"".join(name.encode().ljust(NAME_BYTES, b"\0") for name in names)
            answer = struct.pack("=III", command, 1, len(names)) + cells
        else:
            assert command == GET_STATS
            answer = struct.pack(f"=II{len(names)}Q", command, len(names), *names.values())
        ctypes.memmove(address, answer, len(answer))
        return 0

    return ioctl


@pytest.mark.parametrize(
    ("names", "losses"),
    [
        pytest.param(
            {"rx_queue_0_packets": 9, "rx_queue_0_drops": 3, "rx_queue_11_xdp_drops": 5},
            (("0", "rx_drops", 3),),
            id="virtio_net",
        ),
        pytest.param(
            {"rx_prio0_discards": 7, "rx_discards_phy": 8, "tx12_dropped": 2, "rx0_xdp_drop": 1},
            (("12", "tx_dropped", 2),),
            id="mlx5",
        ),
        pytest.param(
            {"[0]: rx_discards": 0, "[1]: rx_discards": 1 << 40, "rx_total_discards": 4},
            (("0", "rx_discards", 0), ("1", "rx_discards", 1 << 40)),
            id="bnxt_en",
        ),
        pytest.param({"rx_dropped_pkt[5]": 6}, (("5", "rx_dropped_pkt", 6),), id="gve"),
        pytest.param({"rx_packets": 1, "rx_dropped": 2}, None, id="no queues"),
        pytest.param({}, None, id="nothing"),
    ],
)
def test_drops_are_reported_per_queue(
    names: dict[str, int], losses: tuple[tuple[str, str, int], ...] | None
) -> None:
    assert read_queue_drops("eth0", kernel(names)) == losses


def test_a_driver_without_statistics_counts_none() -> None:
    def refuse(descriptor: int, request: int, text: bytes) -> int:
        raise OSError(95, "Operation not supported")

    assert read_queue_drops("eth0", refuse) is None
    assert read_queue_drops("lo") is None


def test_queues_of_cards_that_lost_packets_are_read(tmp_path: Path) -> None:
    files = {f"sys/class/net/{name}/operstate": "up\n" for name in ("lo", "eth7")}
    files |= {"sys/class/net/lo/ifindex": "1\n", "sys/class/net/lo/device/vendor": "0x15b3\n"}
    files |= {"sys/class/net/eth7/ifindex": "7\n", "sys/class/net/eth7/device/vendor": "0x15b3\n"}
    drops = (("0", "rx_drops", 0), ("1", "rx_drops", 4))
    root = root_of(write_tree(tmp_path, files))

    reading = NetworkDetailCollector(root, read_drops=lambda name: drops).read()

    # Only interfaces in this network namespace can be read.
    assert reading.queue_drops == (("lo", "1", "rx_drops", 4),)
    assert "queue_drops:eth7" in {one.what for one in reading.absent}

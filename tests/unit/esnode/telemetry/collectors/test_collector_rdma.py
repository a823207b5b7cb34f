"""Ports of InfiniBand and RoCE adapters."""

from pathlib import Path

from esnode.model.readings.hardware import RdmaPortReading, RdmaReading
from esnode.telemetry.collectors.rdma import RdmaCollector
from tests.support.builders.host_trees import root_of, write_tree

PORT = "sys/class/infiniband/mlx5_0/ports/1"
FILES: dict[str, str | bytes | None] = {
    "sys/class/infiniband/mlx5_0/fw_ver": "28.39.1002\n",
    f"{PORT}/link_layer": "Ethernet\n",
    f"{PORT}/state": "4: ACTIVE\n",
    f"{PORT}/phys_state": "5: LinkUp\n",
    f"{PORT}/rate": "400 Gb/sec (4X NDR)\n",
    f"{PORT}/counters/port_rcv_data": "1000\n",
    f"{PORT}/counters/port_xmit_data": "18446744073709551615\n",
    f"{PORT}/counters/link_downed": "2\n",
    f"{PORT}/hw_counters/out_of_sequence": "5\n",
}


def read(tree: Path) -> RdmaReading:
    return RdmaCollector(root_of(tree)).read()


def only_port(reading: RdmaReading) -> RdmaPortReading:
    (port,) = reading.ports
    return port


def test_data_is_counted_in_words_of_four_bytes(tmp_path: Path) -> None:
    port = only_port(read(write_tree(tmp_path, FILES)))

    assert port.receive_bytes_total == 4000
    assert port.transmit_bytes_total == 4 * (2**64 - 1)
    assert port.rate_bytes_per_second == 50e9
    assert (port.state_number, port.physical_state_number) == (4, 5)
    assert port.hardware_counters == (("out_of_sequence", 5),)


def test_the_recorded_adapters_are_read_whatever_they_leave_out(linux_host_tree: Path) -> None:
    reading = read(linux_host_tree)

    ports = {(port.device, port.port): port for port in reading.ports}
    assert list(ports) == [("i40iw0", "1"), ("mlx4_0", "1"), ("mlx4_0", "2")]
    iwarp, mlx4 = ports["i40iw0", "1"], ports["mlx4_0", "1"]
    # Each of its files says "N/A (no PMA)".
    assert (iwarp.counters, iwarp.receive_bytes_total) == ((), None)
    assert mlx4.receive_bytes_total == 4 * 4631917
    assert mlx4.receive_packets_total == 6825908347
    assert reading.absent == ()


def test_saturated_32_bit_counter_yields_to_the_64_bit_one(tmp_path: Path) -> None:
    files = {
        **FILES,
        f"{PORT}/counters/port_rcv_data": f"{2**32 - 1}\n",
        f"{PORT}/counters_ext/port_rcv_data_64": f"{2**33}\n",
    }

    assert only_port(read(write_tree(tmp_path, files))).receive_bytes_total == 4 * 2**33


def test_values_are_reread_through_files_that_stay_open(tmp_path: Path) -> None:
    collector = RdmaCollector(root_of(write_tree(tmp_path, FILES)))
    collector.read()

    (tmp_path / PORT / "counters/port_rcv_data").write_text("2000\n")

    assert only_port(collector.read()).receive_bytes_total == 8000


def test_a_machine_without_such_adapters_is_no_failure(tmp_path: Path) -> None:
    reading = read(write_tree(tmp_path, {"sys/class/net/lo/mtu": "1\n"}))

    assert reading.ports == ()
    assert [absence.what for absence in reading.absent] == ["rdma"]

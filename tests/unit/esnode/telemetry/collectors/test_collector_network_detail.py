"""Links, bonds, neighbours, NFS mounts and connection tables, read from the kernel's files."""

from pathlib import Path

from esnode.telemetry.collectors.network import NetworkCollector
from esnode.telemetry.collectors.network_detail import (
    NetworkDetailCollector,
    parse_nfs,
    parse_udp_queues,
)
from esnode.telemetry.collectors.sockets import parse_conntrack, parse_protocols_6, parse_sockets
from tests.support.builders.host_trees import root_of, write_tree

NET = "sys/class/net"


def test_carrier_losses_are_counted_and_down_link_has_no_carrier(tmp_path: Path) -> None:
    tree = write_tree(
        tmp_path,
        {
            f"{NET}/eth0/operstate": "up\n",
            f"{NET}/eth0/carrier": "1\n",
            f"{NET}/eth0/carrier_down_count": "3\n",
            f"{NET}/eth1/operstate": "down\n",
            f"{NET}/bonding_masters": "\n",
        },
    )

    up, down = NetworkDetailCollector(root_of(tree)).read().links

    assert (up.interface, up.has_carrier, up.carrier_downs_total) == ("eth0", True, 3)
    assert (down.interface, down.has_carrier, down.carrier_downs_total) == ("eth1", None, None)


def test_bond_reports_its_working_link_count(tmp_path: Path) -> None:
    tree = write_tree(
        tmp_path,
        {
            f"{NET}/bonding_masters": "bond0 bond1\n",
            f"{NET}/bond0/operstate": "up\n",
            f"{NET}/bond0/bonding/slaves": "eth0 eth1\n",
            f"{NET}/bond0/lower_eth0/bonding_slave/mii_status": "up\n",
            f"{NET}/bond0/slave_eth0/bonding_slave/mii_status": "up\n",
            f"{NET}/bond0/lower_eth1/bonding_slave/mii_status": "down\n",
            f"{NET}/bond1/bonding/slaves": "eth2\n",
        },
    )

    bond, silent = NetworkDetailCollector(root_of(tree)).read().bonds

    assert (bond.bond, bond.links, bond.links_up) == ("bond0", 2, 1)
    assert (silent.bond, silent.links, silent.links_up) == ("bond1", 1, None)


def test_neighbours_are_those_of_the_hosts_namespace(tmp_path: Path) -> None:
    head = "IP address HW type Flags HW address Mask Device\n"
    tree = write_tree(
        tmp_path,
        {
            f"{NET}/eth0/operstate": "up\n",
            "proc/1/net/arp": head
            + "10.0.0.1 0x1 0x2 aa:bb * eth0\n10.0.0.2 0x1 0x2 aa:cc * eth0\n",
            "proc/net/arp": head + "172.17.0.1 0x1 0x2 aa:bb * eth9\n",
        },
    )

    assert NetworkDetailCollector(root_of(tree)).read().neighbours == (("eth0", 2),)


def test_operations_that_this_kernel_does_not_know_are_absent() -> None:
    nfs = parse_nfs("net 70 1 69 45\nrpc 1218 37 2\nproc3 3 0 106 48\nproc4 2 0 98\n")

    assert nfs is not None
    assert (nfs.calls_total, nfs.retransmissions_total, nfs.connections_total) == (1218, 37, 45)
    assert nfs.requests == (
        ("3", "Null", 0),
        ("3", "GetAttr", 106),
        ("3", "SetAttr", 48),
        ("4", "Null", 0),
        ("4", "Read", 98),
    )
    assert parse_nfs("") is None


def test_waiting_datagrams_are_added_up() -> None:
    line = " 0: 00000000:0016 00000000:0000 07 00000015:00000100 00:00000000 00000000 0 0 1 2\n"

    assert parse_udp_queues("sl local rem st tx_queue rx_queue\n" + line * 2) == (512, 42)


def test_counters_of_sockets_are_named_after_their_protocol() -> None:
    found = parse_sockets("sockets: used 229\nTCP: inuse 4 mem 2\n")

    assert (found["sockets_used"], found["TCP_inuse"], found["TCP_mem"]) == (229, 4, 2)
    assert found["TCP_mem_bytes"] > found["TCP_mem"]
    assert parse_protocols_6("Ip6InOctets   \t7\nUdp6InErrors\t1\n") == {
        "Ip6_InOctets": 7,
        "Udp6_InErrors": 1,
    }


def test_tracked_connections_are_those_of_all_cpus_and_losses_their_sum() -> None:
    assert parse_conntrack("entries  drop\n00000021 00000001\n00000021 0000000a\n") == {
        "entries": 33,
        "drop": 11,
    }


def test_without_a_firewall_no_connection_is_tracked(tmp_path: Path) -> None:
    tree = write_tree(tmp_path, {"proc/1/net/dev": "lo: 1 2 3 4 5 6 7 8 1 2 3 4 5 6 7 8\n"})

    reading = NetworkCollector(root_of(tree)).read()

    assert (reading.tracking, reading.tracked_connections_max) == ((), None)


def test_conntrack_entry_count_is_known_without_detailed_stats(
    tmp_path: Path,
) -> None:
    folder = "proc/sys/net/netfilter/nf_conntrack"
    tree = write_tree(
        tmp_path,
        {
            "proc/1/net/dev": "lo: 1 2 3 4 5 6 7 8 1 2 3 4 5 6 7 8\n",
            f"{folder}_max": "65536\n",
            f"{folder}_count": "123\n",
        },
    )

    reading = NetworkCollector(root_of(tree)).read()

    assert (reading.tracking, reading.tracked_connections_max) == ((("entries", 123),), 65536)

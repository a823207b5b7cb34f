"""Any bytes in a file give a collector's reading or a one-line error."""

from collections.abc import Callable
from pathlib import Path
from typing import Protocol

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from esnode.drivers.ipmi import ProcessOutcome, parse_dcmi, parse_sensors
from esnode.drivers.pod_resources import KubeletError, parse_pod_resources
from esnode.model.readings.host import Absence
from esnode.telemetry.collectors.allocations import JobFilesCollector
from esnode.telemetry.collectors.base import CollectFailed
from esnode.telemetry.collectors.cgroups import CgroupCollector
from esnode.telemetry.collectors.cpu import CpuCollector
from esnode.telemetry.collectors.disk import DiskCollector
from esnode.telemetry.collectors.filesystem import FilesystemCollector
from esnode.telemetry.collectors.hardware import HardwareCollector
from esnode.telemetry.collectors.ipmi import IpmiCollector
from esnode.telemetry.collectors.memory import MemoryCollector
from esnode.telemetry.collectors.network import NetworkCollector
from esnode.telemetry.collectors.network_detail import NetworkDetailCollector
from esnode.telemetry.collectors.numa import NumaCollector
from esnode.telemetry.collectors.power import PowerCollector
from esnode.telemetry.collectors.rdma import RdmaCollector
from esnode.telemetry.collectors.root import HostRoot
from esnode.telemetry.collectors.system import SystemCollector
from tests.support.builders.host_trees import root_of, write_tree
from tests.support.examples import examples
from tests.support.fakes.kubelets import claim, container, pod

FILES = {
    "proc/stat": b"cpu  1 2 3 4 5\ncpu0 1 2 3 4 5\nintr 5 0\nctxt 1\nbtime 2\n",
    "proc/loadavg": b"0.21 0.37 0.39 1/719 19737\n",
    "proc/pressure/io": b"some avg10=0.18 avg60=0.34 avg300=0.10 total=159886802\n",
    "proc/meminfo": b"MemTotal: 3742148 kB\nMemFree: 225472 kB\n",
    "proc/vmstat": b"pgpgin 7344136\npgpgout 1541180581\n",
    "proc/diskstats": b"8 0 sda 1 2 3 4 5 6 7 8 9 10 11\n",
    "proc/1/net/dev": b"eth0: 11 12 13 14 15 16 17 18 21 22 23 24 25 26 27 28\n",
    "proc/1/net/snmp": b"Tcp: InSegs OutSegs RetransSegs\nTcp: 1 2 3\n",
    "proc/1/net/netstat": b"TcpExt: ListenDrops\nTcpExt: 1\n",
    "sys/class/net/eth0/operstate": b"up\n",
    "sys/class/net/eth0/speed": b"1000\n",
    "sys/devices/system/node/node0/meminfo": b"Node 0 MemTotal: 5 kB\n",
    "sys/devices/system/node/node0/numastat": b"numa_hit 5\n",
    "sys/devices/system/node/node0/cpulist": b"0-3,5\n",
    "sys/devices/system/node/node0/distance": b"10\n",
    "sys/class/powercap/intel-rapl:0/name": b"package-0\n",
    "sys/class/powercap/intel-rapl:0/energy_uj": b"240422366267\n",
    "sys/class/powercap/intel-rapl:0/max_energy_range_uj": b"262143328850\n",
    "sys/class/hwmon/hwmon0/name": b"coretemp\n",
    "sys/class/hwmon/hwmon0/temp1_input": b"55000\n",
    "sys/class/hwmon/hwmon0/temp1_crit": b"100000\n",
    "sys/class/hwmon/hwmon0/temp1_label": b"Package id 0\n",
    "sys/class/hwmon/hwmon0/power1_input": b"45000000\n",
    "sys/class/hwmon/hwmon0/power1_enable": b"1\n",
    "sys/class/hwmon/hwmon0/fan1_input": b"1098\n",
    "sys/devices/system/edac/mc/mc0/ce_count": b"3\n",
    "sys/devices/system/edac/mc/mc0/dimm0/dimm_ce_count": b"3\n",
    "sys/devices/system/edac/mc/mc0/dimm0/dimm_label": b"CPU0_DIMM_A1\n",
    "sys/class/nvme/nvme0/state": b"live\n",
    "sys/bus/pci/devices/0000:3b:00.0/class": b"0x020000\n",
    "sys/bus/pci/devices/0000:3b:00.0/aer_dev_fatal": b"TLP 0\nTOTAL_ERR_FATAL 0\n",
    "sys/class/infiniband/mlx5_0/ports/1/state": b"4: ACTIVE\n",
    "sys/class/infiniband/mlx5_0/ports/1/rate": b"400 Gb/sec (4X NDR)\n",
    "sys/class/infiniband/mlx5_0/ports/1/counters/port_rcv_data": b"1000\n",
    "proc/1/net/softnet_stat": b"00049279 00000000 00000001\n",
    "proc/1/net/sockstat": b"sockets: used 229\nTCP: inuse 4 orphan 0 tw 4 alloc 17 mem 1\n",
    "proc/1/net/snmp6": b"Ip6InOctets 7\nUdp6InErrors 1\n",
    "proc/1/net/stat/nf_conntrack": b"entries found drop\n00000021 00000000 00000003\n",
    "proc/sys/net/netfilter/nf_conntrack_max": b"65536\n",
    "proc/1/net/arp": b"IP HW Flags HW Mask Device\n10.0.0.1 0x1 0x2 aa:bb * eth0\n",
    "proc/1/net/udp": b" sl local\n 0: 00:00 00:00 0A 00000015:00000000 00:00 0 0\n",
    "proc/1/net/rpc/nfs": b"net 1 1 0 0\nrpc 9 1 0\nproc3 2 0 5\nproc4 2 0 7\n",
    "sys/class/net/eth0/carrier_down_count": b"3\n",
    "sys/class/net/bonding_masters": b"eth0\n",
    "sys/class/net/eth0/bonding/slaves": b"eth1 eth2\n",
    "proc/mdstat": b"md0 : active raid1 b[2](F)\n 8 blocks [2/1] [U_]\n [>] check = 5% (4/8)\n",
    "proc/schedstat": b"version 15\ncpu0 1 0 3 4 5 6 7 8 9\n",
    "proc/sys/fs/file-nr": b"1024\t0\t1631329\n",
    "etc/os-release": b'ID=debian\nVERSION_ID="12"\n',
    "sys/devices/system/cpu/cpu0/cpufreq/scaling_cur_freq": b"1699981\n",
    "sys/devices/system/cpu/cpu0/thermal_throttle/core_throttle_count": b"5\n",
    "sys/devices/system/cpu/cpu0/topology/core_id": b"0\n",
    "sys/class/watchdog/watchdog0/timeleft": b"300\n",
    "sys/block/sda/dev": b"8:0\n",
    "run/udev/data/b8:0": b"S:disk\nE:ID_MODEL=PM9A3\n",
    "proc/812/stat": b"812 (a b) S 1 1 1 0 -1 4194560 1 0 0 0 15 5 0 0 20 0 1 0 5500 9 3 9\n",
    "sys/fs/cgroup/cgroup.controllers": b"cpu memory\n",
    "sys/fs/cgroup/a.service/cpu.stat": b"usage_usec 1000\nuser_usec 900\n",
    "sys/fs/cgroup/a.service/memory.current": b"4096\n",
    "sys/fs/cgroup/a.service/cgroup.events": b"populated 1\nfrozen 0\n",
    "jobs/0": b"4711 1000\n4712\n",
    "sys/class/thermal/thermal_zone0/type": b"x86_pkg_temp\n",
    "sys/class/thermal/thermal_zone0/temp": b"12376\n",
}


class Reading(Protocol):
    @property
    def absent(self) -> tuple[Absence, ...]: ...


READERS: dict[str, tuple[str, Callable[[HostRoot], Reading]]] = {
    "cpu": ("stat loadavg pressure hwmon thermal", lambda root: CpuCollector(root).read()),
    "disk": ("diskstats", lambda root: DiskCollector(root).read()),
    "rdma": ("infiniband", lambda root: RdmaCollector(root).read()),
    "hardware": ("edac nvme pci hwmon", lambda root: HardwareCollector(root).read()),
    "job_files": ("jobs/", lambda root: JobFilesCollector(root.within("/jobs")).read()),
    "memory": ("proc/meminfo vmstat", lambda root: MemoryCollector(root).read()),
    "network": ("net/", lambda root: NetworkCollector(root).read()),
    "network_detail": (
        "net/arp net/udp net/snmp6 rpc/nfs class/net",
        lambda root: NetworkDetailCollector(root).read(),
    ),
    "system": (
        "mdstat schedstat file-nr os-release cpu0 watchdog block udev thermal",
        lambda root: SystemCollector(root).read(),
    ),
    "numa": ("node0", lambda root: NumaCollector(root).read()),
    "work": ("cgroup proc/812", lambda root: CgroupCollector(root, has_processes=True).read()),
    "power": ("powercap hwmon", lambda root: PowerCollector(root).read()),
}
"""For each collector: the words that select its files by name, and the function that reads them."""


def damaged_contents(content: bytes) -> st.SearchStrategy[bytes]:
    """Generate a file's content, truncated or with arbitrary bytes inserted."""
    inserted = st.one_of(
        st.binary(max_size=40),
        st.sampled_from(
            [b"-1", b"9" * 30, b"9" * 5000, b"\xc2\xb2", b"nan", b"1e999", b"\\000", b"\x1c", b"\n"]
        ),
    )
    return st.tuples(st.integers(0, len(content)), inserted, st.booleans()).map(
        lambda cut: content[: cut[0]] + cut[1] + (content[cut[0] :] if cut[2] else b"")
    )


def check(read: Callable[[], Reading]) -> None:
    try:
        reasons = [absence.reason for absence in read().absent]
    except CollectFailed as failed:
        reasons = [str(failed)]
    assert all(reason and "\n" not in reason for reason in reasons)


@pytest.mark.parametrize("subject", READERS)
def test_arbitrary_bytes_give_a_reading_or_one_line_error(subject: str, tmp_path: Path) -> None:
    words, read = READERS[subject]
    names = sorted(name for name in FILES if any(word in name for word in words.split()))
    tree = write_tree(tmp_path, dict(FILES))
    damages = st.sampled_from(names).flatmap(
        lambda name: st.tuples(st.just(name), damaged_contents(FILES[name]))
    )

    @settings(max_examples=examples(200), deadline=None, database=None)
    @given(damage=damages)
    def read_damaged(damage: tuple[str, bytes]) -> None:
        name, content = damage
        (tree / name).write_bytes(content)
        try:
            check(lambda: read(root_of(tree)))
        finally:
            (tree / name).write_bytes(FILES[name])

    read_damaged()


def test_arbitrary_mount_list_gives_readings_or_one_line_errors(tmp_path: Path) -> None:
    name = "proc/1/mountinfo"
    line = b"29 1 259:2 / / rw,relatime shared:1 - ext4 /dev/dm-2 rw\n"
    tree = write_tree(tmp_path, {name: line})

    @settings(max_examples=examples(200), deadline=None, database=None)
    @given(
        content=st.one_of(
            damaged_contents(line),
            st.binary(max_size=20).map(lambda at: b"1 1 8:1 / /" + at + b" rw - ext4 /dev/x rw\n"),
        )
    )
    def read_damaged(content: bytes) -> None:
        (tree / name).write_bytes(content)
        collector = FilesystemCollector(root_of(tree))
        for target in collector.discover().targets.values():
            target.mountpoint.encode()  # a label must be valid UTF-8
            reason = ""
            try:
                collector.read(target)
            except CollectFailed as failed:
                reason = str(failed)
            assert "\n" not in reason

    read_damaged()


TABLE = "PS1 Input Power | 3Bh | ok | 10.1 | 230 Watts\nTemp | 30 degrees C | ok\n"


@settings(max_examples=examples(200), deadline=None, database=None)
@given(
    output=st.one_of(
        st.text(max_size=200),
        st.text(alphabet="0123456789.-einfa| \nWatsdgrCRPM:h", max_size=200),
        st.integers(0, len(TABLE)).map(lambda at: TABLE[:at]),
    ),
    errors=st.text(max_size=50),
    exit_status=st.integers(-9, 1),
)
def test_arbitrary_bmc_output_gives_a_reading_or_one_line_error(
    output: str, errors: str, exit_status: int
) -> None:
    outcome = ProcessOutcome(exit_status=exit_status, output=output, errors=errors)
    parse_dcmi(output)
    parse_sensors(output)

    check(lambda: IpmiCollector(run=lambda command, deadline_seconds: outcome).read())


POD_ANSWER = pod(
    "a", "b", container("c", {"x/gpu": ["GPU-1", "GPU-2"]}, claim("gpu.nvidia.com", "gpu-0"))
)


@settings(max_examples=examples(300), deadline=None, database=None)
@given(answer=damaged_contents(POD_ANSWER))
def test_arbitrary_kubelet_response_gives_pods_or_one_line_error(answer: bytes) -> None:
    reason = ""
    try:
        for allocation in parse_pod_resources(answer):
            allocation.pod.encode()  # a label must be valid UTF-8
    except KubeletError as error:
        reason = str(error)
    assert "\n" not in reason

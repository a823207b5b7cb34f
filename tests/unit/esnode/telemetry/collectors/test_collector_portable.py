"""The psutil collectors, compared with Linux's own on this host."""

import pytest

from esnode.model.readings.host import Mount
from esnode.telemetry.collectors import portable
from esnode.telemetry.collectors.base import CollectFailed, CollectUnavailable
from esnode.telemetry.collectors.cpu import CpuCollector
from esnode.telemetry.collectors.disk import DiskCollector
from esnode.telemetry.collectors.filesystem import FilesystemCollector
from esnode.telemetry.collectors.memory import MemoryCollector
from esnode.telemetry.collectors.network import NetworkCollector
from esnode.telemetry.collectors.root import HostRoot

HOST = HostRoot(procfs="/proc", sysfs="/sys", rootfs="/")


def mount(path):
    return Mount(mountpoint=str(path), device="", filesystem_type="", read_only=False)


def test_cpu_modes_lie_between_two_linux_readings():
    linux = CpuCollector(HOST)
    readings = linux.read(), portable.PortableCpuCollector().read(), linux.read()

    for before, seconds, after in zip(*(r.cpu_mode_seconds[0][1] for r in readings), strict=False):
        assert before - 0.1 <= seconds <= after + 0.1
    assert len(readings[1].mode_seconds) == 4


def test_memory_and_filesystem_sizes_equal_linux_readings():
    memory, linux = portable.PortableMemoryCollector().read(), MemoryCollector(HOST).read()
    volume = portable.PortableFilesystemCollector().read(mount("/"))

    assert memory.total_bytes == linux.total_bytes
    assert memory.swap_total_bytes == linux.swap_total_bytes
    assert volume.size_bytes == FilesystemCollector(HOST).read(mount("/")).size_bytes


def test_disk_counters_lie_between_two_linux_readings():
    try:
        before, ours = DiskCollector(HOST).read(), portable.PortableDiskCollector().read()
    except CollectUnavailable:
        pytest.skip("this host has no block device")
    by_name = {device.device: device for device in ours.devices}

    for low, high in zip(before.devices, DiskCollector(HOST).read().devices, strict=True):
        for name in ("written_bytes_total", "reads_completed_total", "read_time_seconds_total"):
            assert getattr(low, name) <= getattr(by_name[low.device], name) <= getattr(high, name)
        assert by_name[low.device].io_time_seconds_total is None


def test_network_columns_lie_between_two_linux_readings():
    linux = NetworkCollector(HOST)
    readings = linux.read(), portable.PortableNetworkCollector().read(), linux.read()
    loopback = [next(i for i in r.interfaces if i.interface == "lo").columns for r in readings]

    known = [row for row in zip(*loopback, strict=True) if row[1] is not None]
    assert len(known) == 8
    assert all(before <= count <= after for before, count, after in known)


def test_exclusions_apply_to_interfaces_and_volumes():
    assert portable.PortableNetworkCollector(exclude=("*",)).read().interfaces == ()
    assert portable.PortableFilesystemCollector(exclude=("*",)).discover().targets == {}


def test_removed_volume_fails_with_its_name(tmp_path):
    with pytest.raises(CollectFailed, match=r"cannot read the size of .*gone"):
        portable.PortableFilesystemCollector().read(mount(tmp_path / "gone"))


def test_cpu_times_are_absent_on_windows_with_several_processor_groups(monkeypatch):
    monkeypatch.setattr(portable.system, "IS_WINDOWS", True)
    monkeypatch.setattr(portable.psutil, "cpu_count", lambda: 128)

    with pytest.raises(CollectUnavailable, match="more than 64 CPUs"):
        portable.PortableCpuCollector().read()

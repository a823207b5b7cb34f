"""RAID arrays, CPUs and the system's identity, read from files. Missing data stays absent."""

from pathlib import Path

import pytest

from esnode.model.readings.system import SystemReading
from esnode.telemetry.collectors.base import CollectFailed
from esnode.telemetry.collectors.cpu_detail import parse_run_queues
from esnode.telemetry.collectors.raid import parse_arrays
from esnode.telemetry.collectors.system import SystemCollector, parse_os_release
from tests.support.builders.host_trees import root_of, write_tree

MDSTAT = """\
Personalities : [raid1] [raid0]
md6 : active raid1 sdb2[2](F) sdc[1](S) sda2[0]
      195310144 blocks [2/1] [U_]
      [=>...................]  recovery =  8.5% (16775552/195310144) finish=17.0min

md4 : inactive raid1 sda3[0](F) sdb3[1](S)
      4883648 blocks [2/2] [UU]

md12 : active raid0 sdc2[0] sdd2[1]
      3886394368 blocks super 1.2 512k chunks

md9 : active raid1 sdc3[0] sdd3[1]
      523968 blocks super 1.2 [2/2] [UU]
      resync=DELAYED

unused devices: <none>
"""


def read(root: Path, **files: str) -> SystemReading:
    named = {name.replace("__", "/"): text for name, text in files.items()}
    return SystemCollector(root_of(write_tree(root, {"sys/class/x": "", **named}))).read()


def test_raid_array_reports_missing_disks_and_resync_progress() -> None:
    repaired, stopped, striped, waiting = parse_arrays(MDSTAT)

    assert (repaired.array, repaired.state) == ("md6", "recovering")
    assert (repaired.disks_active, repaired.disks_failed, repaired.disks_spare) == (1, 1, 1)
    assert (repaired.disks_required, repaired.synced_bytes) == (2, 16775552 * 1024)
    assert (stopped.state, stopped.disks_active, stopped.disks_required) == ("inactive", 0, 0)
    assert (striped.disks_active, striped.disks_required) == (2, 2)
    assert striped.synced_bytes == striped.size_bytes == 3886394368 * 1024
    assert (waiting.state, waiting.synced_bytes) == ("resync", 0)


def test_a_machine_without_arrays_has_none() -> None:
    assert parse_arrays("Personalities : \nunused devices: <none>\n") == ()


def test_waits_for_a_cpu_are_in_seconds() -> None:
    text = "version 15\ncpu0 1 0 3 4 5 6 2500000000 250000000 400\ndomain0 01 2\n"

    (queue,) = parse_run_queues(text) or ()

    assert (queue.running_seconds_total, queue.waiting_seconds_total) == (2.5, 0.25)
    assert queue.timeslices_total == 400


def test_quotes_of_a_distribution_are_no_part_of_its_name() -> None:
    assert parse_os_release("ID=debian\nVERSION_ID=\"12\"\n# comment\nNAME='D L'\n") == (
        ("id", "debian"),
        ("name", "D L"),
        ("version_id", "12"),
    )


def test_cpu_frequency_and_throttles_are_read_when_available(tmp_path: Path) -> None:
    cpu = "sys/devices/system/cpu/cpu"
    tree = write_tree(
        tmp_path,
        {
            f"{cpu}0/cpufreq/scaling_cur_freq": "1699981\n",
            f"{cpu}0/thermal_throttle/core_throttle_count": "5\n",
            f"{cpu}0/topology/core_id": "0\n",
            f"{cpu}0/topology/physical_package_id": "1\n",
            f"{cpu}10/topology/core_id": "5\n",
            "sys/devices/system/cpu/cpufreq/boost": "1\n",
        },
    )

    first, last = SystemCollector(root_of(tree)).read().processors

    assert (first.cpu, first.package, first.core) == (0, "1", "0")
    assert (first.frequency_hertz, first.core_throttles_total) == (1_699_981_000, 5)
    assert (last.cpu, last.frequency_hertz, last.core_throttles_total) == (10, None, None)


def test_disks_have_the_serial_number_that_is_printed_on_them(tmp_path: Path) -> None:
    reading = read(
        tmp_path,
        sys__block__nvme0n1__dev="259:0\n",
        sys__block__loop0__dev="7:0\n",
        **{"run/udev/data/b259:0": "S:disk/by-id/x\nE:ID_MODEL=PM9A3\nE:ID_SERIAL_SHORT=S64\n"},
    )

    (disk,) = reading.disks
    assert (disk.device, disk.major, disk.model, disk.serial) == ("nvme0n1", "259", "PM9A3", "S64")


def test_missing_features_are_absent_not_zero_or_failed(tmp_path: Path) -> None:
    reading = read(tmp_path)

    assert (reading.file_handles, reading.entropy_available_bits) == (None, None)
    assert (reading.arrays, reading.watchdogs, reading.run_queues) == ((), (), ())
    assert {one.what for one in reading.absent} == {"file_handles", "run_queues", "distribution"}


def test_missing_sysfs_fails_the_read(tmp_path: Path) -> None:
    with pytest.raises(CollectFailed, match="no sysfs"):
        SystemCollector(root_of(tmp_path)).read()


def test_the_progress_of_a_parity_array_is_scaled_from_one_member_to_the_array():
    (array,) = parse_arrays(
        "md0 : active raid5 sdd[3] sdc[2] sdb[1] sda[0]\n"
        "      3000 blocks level 5, 64k chunk, algorithm 2 [4/3] [UUU_]\n"
        "      [==========>..........]  recovery = 50.0% (500/1000) finish=1.0min\n"
    )

    assert array.array_synced_bytes == array.size_bytes / 2

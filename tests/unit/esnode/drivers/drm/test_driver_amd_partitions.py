"""A partitioned AMD Instinct reports every partition, and the processes on any of them."""

from pathlib import Path

import pytest

from esnode.drivers.drm import Amd, DrmDriver
from esnode.model.readings.gpu import GpuProcess
from tests.support.builders.drm_trees import MIB, split_amd, write_amd
from tests.support.builders.host_trees import write_tree


def driver_of(root: Path) -> DrmDriver:
    sysfs, procfs = root / "sys", root / "proc"
    return DrmDriver(Amd(sysfs=sysfs, procfs=procfs), sysfs=sysfs, procfs=procfs)


def use(root: Path, pid: int, gpu_id: int, mebibytes: int) -> None:
    """Write the KFD file of a process that has memory on one partition."""
    write_tree(root, {f"sys/class/kfd/kfd/proc/{pid}/vram_{gpu_id}": f"{mebibytes * MIB}\n"})


@pytest.mark.parametrize("is_old", [False, True], ids=["new-driver", "old-driver"])
def test_every_partition_is_reported_with_its_memory(tmp_path: Path, is_old: bool) -> None:
    write_amd(tmp_path, 0)
    split_amd(tmp_path, 0, 4, is_old=is_old)
    use(tmp_path, 7, 6003, 512)
    driver = driver_of(tmp_path)

    instances = driver.read_detail(driver.discover().gpus[0]).instances

    assert instances is not None
    assert [(one.gpu_instance, one.profile) for one in instances] == [
        (part, "QPX") for part in range(4)
    ]
    assert {one.memory_total_bytes for one in instances} == {49148 * MIB}
    assert [one.memory_used_bytes for one in instances] == [0, 0, 0, 512 * MIB]


def test_a_process_on_any_part_of_a_card_is_seen(tmp_path: Path) -> None:
    write_amd(tmp_path, 0)
    split_amd(tmp_path, 0, 2)
    use(tmp_path, 7, 6001, 100)
    use(tmp_path, 8, 6000, 1)
    use(tmp_path, 8, 6001, 2)
    driver = driver_of(tmp_path)

    (gpu,) = driver.discover().gpus

    assert driver.read(gpu).processes == (
        GpuProcess(pid=7, kind="compute", name=None, memory_used_bytes=100 * MIB),
        GpuProcess(pid=8, kind="compute", name=None, memory_used_bytes=3 * MIB),
    )


def test_partitioning_at_runtime_is_detected(tmp_path: Path) -> None:
    write_amd(tmp_path, 0)
    driver = driver_of(tmp_path)
    whole = driver.read_detail(driver.discover().gpus[0])
    split_amd(tmp_path, 0, 8)

    split = driver.read_detail(driver.discover().gpus[0])

    assert whole.instances is None
    assert "instances" not in {absence.what for absence in whole.absent}
    assert split.instances is not None
    assert len(split.instances) == 8


def test_a_sensor_that_fails_for_a_while_is_read_again_at_once(tmp_path: Path) -> None:
    device = write_amd(tmp_path, 0)
    power = {"hwmon/hwmon0/power1_input": "180000000\n"}
    driver = driver_of(tmp_path)
    (gpu,) = driver.discover().gpus
    write_tree(device, {"hwmon/hwmon0/power1_input": "not supported\n"})
    without = driver.read(gpu)

    write_tree(device, power)

    assert without.power_watts is None
    assert driver.read(gpu).power_watts == 180.0

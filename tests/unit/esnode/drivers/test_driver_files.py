"""A failed write to a kernel file is explained in the terms of that file's driver."""

import os
import re
from pathlib import Path

import pytest

from esnode.drivers.base import PowerLimitRefused
from esnode.drivers.drm import Amd, DrmDriver
from esnode.drivers.files import read_text, read_written_text, write_text
from esnode.drivers.limits.rapl import RaplLimits
from tests.support.builders.drm_trees import write_amd
from tests.support.builders.host_trees import write_tree

FORBIDDEN = "/proc/self/uid_map"
"""A file that its process may open, but on which writes fail with EPERM, even for root."""


def point_at_forbidden(path: Path) -> None:
    path.unlink()
    path.symlink_to(FORBIDDEN)


def test_rejected_value_is_reported_as_rejected() -> None:
    failure = write_text("/proc/self/oom_score_adj", "much\n")

    assert failure is not None
    assert failure.reason == "/proc/self/oom_score_adj rejected the value"


def test_locked_cpu_limit_is_reported_as_locked(tmp_path: Path) -> None:
    zone = "class/powercap/intel-rapl:0"
    write_tree(
        tmp_path,
        {
            f"{zone}/name": "package-0\n",
            f"{zone}/enabled": "1\n",
            f"{zone}/constraint_0_name": "long_term\n",
            f"{zone}/constraint_0_power_limit_uw": "350000000\n",
        },
    )
    point_at_forbidden(tmp_path / zone / "constraint_0_power_limit_uw")

    with pytest.raises(PowerLimitRefused, match="is locked: the firmware keeps this limit"):
        RaplLimits(str(tmp_path)).set_limit("intel-rapl:0", 200)


def test_temporarily_unlimitable_gpu_is_not_reported_as_locked(tmp_path: Path) -> None:
    write_amd(tmp_path, 0)
    (cap,) = tmp_path.glob("sys/class/drm/card0/device/hwmon/*/power1_cap")
    watts = cap.read_text()
    point_at_forbidden(cap)
    vendor = Amd(
        sysfs=tmp_path / "sys",
        read=lambda path: watts if path == str(cap) else read_text(path),
    )
    driver = DrmDriver(vendor, sysfs=tmp_path / "sys")

    said = re.escape(f"{cap} cannot be set while the card is resetting")
    with pytest.raises(PowerLimitRefused, match=said):
        driver.set_power_limit(driver.discover().gpus[0], 400)


def test_fifo_in_place_of_a_file_does_not_block(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")

    assert read_written_text(str(tmp_path / "pipe")) == ""

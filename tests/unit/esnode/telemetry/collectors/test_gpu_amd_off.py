"""With `enable_gpu_amd` off, only the vendor of an AMD card is read."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from esnode.config import Config
from esnode.telemetry.collectors.base import CollectFailed, CollectUnavailable
from esnode.telemetry.collectors.gpu import GpuCollector
from esnode.telemetry.registry import Hardware, make_plan
from tests.support.builders.drm_trees import write_amd, write_xe

WHOSE_IT_IS = {"uevent", "name"}


class Opened:
    """Records the files that are opened below one directory."""

    def __init__(self) -> None:
        self.below = ""
        self.names: set[str] = set()
        sys.addaudithook(self._receive)  # an audit hook cannot be removed

    def _receive(self, event: str, arguments: tuple[object, ...]) -> None:
        if self.below and event == "open" and isinstance(arguments[0], str):
            path = os.path.realpath(arguments[0])
            if path.startswith(self.below) and not os.path.isdir(path):
                self.names.add(os.path.basename(path))

    @contextmanager
    def listening(self, folder: Path) -> Iterator[set[str]]:
        self.below, self.names = f"{os.path.realpath(folder)}/", set()
        try:
            yield self.names
        finally:
            self.below = ""


OPENED = Opened()


def write_machine(root: Path) -> Path:
    """Write an Intel card, and an AMD card whose sensors are also in the hwmon class."""
    device = write_amd(root, 0)
    write_xe(root, 1)
    chips = root / "sys/class/hwmon"
    chips.mkdir(parents=True)
    (chips / "hwmon0").symlink_to(device / "hwmon/hwmon0")
    return device


def read_all(root: Path, *, enable_gpu_amd: bool) -> list[str]:
    """Run every collector that reads GPUs or sensors. Return the drivers whose GPUs were found."""
    config = Config(
        procfs_path=str(root / "proc"),
        sysfs_path=str(root / "sys"),
        enable_gpu_amd=enable_gpu_amd,
    )
    hardware = Hardware(config, {})
    for planned in make_plan(config, hardware).collectors:
        if planned.collector.name in ("cpu", "power", "hardware"):
            try:
                planned.collector.read()  # type: ignore[call-arg, union-attr]
            except CollectFailed:
                continue
        elif isinstance(planned.collector, GpuCollector):
            found = planned.collector.discover()
            for target in found.targets.values():
                planned.collector.read(target)
    return sorted({gpu.vendor for gpu in hardware.new_driver_session().discover().gpus})


@pytest.mark.parametrize("is_on", [True, False])
def test_amd_files_are_not_read_when_disabled(tmp_path: Path, is_on: bool) -> None:
    device = write_machine(tmp_path)

    with OPENED.listening(device) as names:
        vendors = read_all(tmp_path, enable_gpu_amd=is_on)

    assert vendors == (["amd", "intel"] if is_on else ["intel"])
    assert (names <= WHOSE_IT_IS) != is_on


def test_amd_only_host_has_no_gpus_when_amd_is_disabled(tmp_path: Path) -> None:
    write_amd(tmp_path, 0)

    with pytest.raises(CollectUnavailable, match=r"no card under .* i915 or xe"):
        read_all(tmp_path, enable_gpu_amd=False)

"""Tests the checks of `esnode diagnostics` for things such as ports, kernel modules and
directories.
"""

import socket
from pathlib import Path

import pytest

from esnode.cli.checks import (
    check_cgroups,
    check_clock,
    check_energy_counters,
    check_graphics_cards,
    check_kernel_log,
    check_nvidia_module,
    check_port,
    check_state_dir,
    clock_is_synchronised,
    filesystem_type,
    system_checks,
)
from esnode.config.values import Address
from tests.support.builders.drm_trees import write_amd, write_xe
from tests.support.builders.host_trees import write_tree

MOUNTS = (
    "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n"
    "23 22 0:20 / /run rw,nosuid - tmpfs tmpfs rw\n"
    "24 22 0:21 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw\n"
    "broken line\n"
)


def test_every_check_is_one_line_with_advice_when_action_is_needed(
    tmp_path: Path,
) -> None:
    checks = list(
        system_checks(
            procfs=tmp_path,
            kernel_log=tmp_path / "kmsg",
            sysfs=tmp_path,
            state_dir=tmp_path,
            listen=Address("127.0.0.1", 0),
            is_agent_up=False,
        )
    )

    assert [check.subject for check in checks] == [
        "user", "energy counters", "nvidia module", "AMD and Intel GPUs", "kernel log",
        "baseboard controller", "port",
        "clock", "state_dir", "cgroups",
    ]  # fmt: skip
    for check in checks:
        assert check.detail
        assert "\n" not in check.detail + check.advice
        assert check.advice or check.state in ("ok", "note")


@pytest.mark.parametrize(
    ("files", "state"),
    [
        pytest.param({}, "missing", id="none"),
        pytest.param({"class/powercap/intel-rapl:0/energy_uj": "1\n"}, "ok", id="readable"),
    ],
)
def test_energy_counter_check_reports_availability(
    tmp_path: Path, files: dict[str, str], state: str
) -> None:
    assert check_energy_counters(write_tree(tmp_path / "sys", files)).state == state


def test_missing_kernel_module_is_reported(tmp_path: Path) -> None:
    check = check_nvidia_module(tmp_path)

    assert (check.state, check.detail) == ("missing", "the NVIDIA kernel module is not loaded")


def test_cards_of_other_vendors_are_named_with_their_drivers(tmp_path: Path) -> None:
    nothing = check_graphics_cards(tmp_path / "sys")
    write_amd(tmp_path, 0)
    write_xe(tmp_path, 1)

    check = check_graphics_cards(tmp_path / "sys")

    assert (nothing.state, check.state) == ("missing", "ok")
    assert check.detail == "amdgpu at 0000:10:00.0, xe at 0000:11:00.0"


def test_port_check_reports_free_or_in_use() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        held = check_port(Address("127.0.0.1", taken.getsockname()[1]))
    free = check_port(Address("127.0.0.1", 0))

    assert (held.state, free.state) == ("broken", "ok")


def test_missing_state_directory_is_checked_by_its_parent(
    tmp_path: Path,
) -> None:
    procfs = write_tree(tmp_path / "proc", {"self/mountinfo": MOUNTS})

    check = check_state_dir(tmp_path / "a" / "b", procfs)

    assert (check.state, check.detail) == ("ok", f"{tmp_path}/a/b (ext4)")
    assert not (tmp_path / "a").exists()


def test_a_state_folder_that_does_not_survive_a_reboot_is_noted(tmp_path: Path) -> None:
    mounts = f"23 22 0:20 / {tmp_path} rw - tmpfs tmpfs rw\n"
    procfs = write_tree(tmp_path / "proc", {"self/mountinfo": mounts})

    check = check_state_dir(tmp_path / "state", procfs)

    assert check.state == "note"
    assert "is on tmpfs" in check.detail


def test_a_file_in_place_of_the_state_folder_is_broken(tmp_path: Path) -> None:
    (tmp_path / "file").touch()

    check = check_state_dir(tmp_path / "file", tmp_path)

    assert check.state == "broken"
    assert check.advice == "choose another directory with --state-dir"


@pytest.mark.usefixtures("enforced_file_modes")
def test_inaccessible_state_directory_is_reported_broken(tmp_path: Path) -> None:
    (tmp_path / "locked").mkdir(mode=0)

    assert check_state_dir(tmp_path / "locked" / "state", tmp_path).state == "broken"


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        pytest.param("/run/esnode", "tmpfs", id="inside"),
        pytest.param("/runner", "ext4", id="not-by-its-letters"),
    ],
)
def test_the_filesystem_is_that_of_the_nearest_mount(tmp_path: Path, path: str, kind: str) -> None:
    procfs = write_tree(tmp_path, {"self/mountinfo": MOUNTS})

    assert filesystem_type(Path(path), procfs) == kind


@pytest.mark.parametrize(
    ("mounts", "detail"),
    [
        pytest.param(MOUNTS, "version 2", id="version-2"),
        pytest.param("1 1 0:1 / /x rw - cgroup cgroup rw\n", "version 1", id="version-1"),
        pytest.param(
            MOUNTS + "1 1 0:1 / /x rw - cgroup cgroup rw\n", "version 1 and 2 (hybrid)", id="both"
        ),
        pytest.param("", "none mounted", id="none"),
    ],
)
def test_cgroup_version_is_reported(tmp_path: Path, mounts: str, detail: str) -> None:
    procfs = write_tree(tmp_path, {"self/mountinfo": mounts})

    assert check_cgroups(procfs).detail == detail


def test_clock_check_reports_the_clock_source(tmp_path: Path) -> None:
    name = "devices/system/clocksource/clocksource0/current_clocksource"
    sysfs = write_tree(tmp_path, {name: "tsc\n"})

    assert clock_is_synchronised() in (True, False, None)
    assert check_clock(sysfs).detail.startswith("source tsc; ")


@pytest.mark.usefixtures("enforced_file_modes")
def test_sources_that_only_root_may_read_are_not_broken(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    counter = tmp_path / "class/powercap/intel-rapl:0/energy_uj"
    counter.parent.mkdir(parents=True)
    counter.touch(mode=0)

    assert check_energy_counters(tmp_path).state == "missing"
    assert check_kernel_log(counter).state == "missing"

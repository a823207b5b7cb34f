"""Resource usage by cgroup, and by process where that is enabled."""

import os
import shutil
from pathlib import Path

from esnode.model.readings.work import WorkReading
from esnode.telemetry.collectors.cgroups import CgroupCollector
from esnode.telemetry.collectors.root import HostRoot
from tests.support.builders.host_trees import root_of, write_tree

POD = "3f2a9c1e_7b1d_4c55_9b0a_1f2e3d4c5b6a"
CONTAINER = "4f1c2d3e4a5b" * 5 + "4f1c"


def groups(*paths: str, base: str = "sys/fs/cgroup") -> dict[str, str | bytes | None]:
    """Return the files of cgroups that use 4,096 bytes each, and 1, 2, 3... CPU seconds."""
    files: dict[str, str | bytes | None] = {f"{base}/cgroup.controllers": "cpu memory\n"}
    for number, path in enumerate(("", *paths)):
        files[f"{base}{path}/cpu.stat"] = f"usage_usec {number}000000\nuser_usec 5\n"
        if path:
            files[f"{base}{path}/memory.current"] = "4096\n"
    return files


def read(tree: Path, **options: bool) -> WorkReading:
    return CgroupCollector(root_of(tree), ticks_per_second=100, **options).read()


def names(reading: WorkReading) -> list[tuple[str, str]]:
    return [(group.kind, group.name) for group in reading.groups]


def test_each_cgroup_is_counted_once_under_its_manager(tmp_path: Path) -> None:
    files = groups(
        "/init.scope",
        "/system.slice",
        "/system.slice/vllm.service",
        "/system.slice/vllm.service/worker",
        f"/system.slice/docker-{CONTAINER}.scope",
        "/system.slice/slurmstepd.scope",
        "/system.slice/slurmstepd.scope/job_4711",
        "/system.slice/slurmstepd.scope/job_4711/step_0",
        "/user.slice",
        "/user.slice/user-1000.slice/session-3.scope",
        "/user.slice/user-1000.slice/user@1000.service",
        "/user.slice/user-1000.slice/user@1000.service/app.slice/notebook.service",
        f"/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod{POD}.slice",
    )

    reading = read(write_tree(tmp_path, files))

    assert names(reading) == [
        ("container", CONTAINER[:12]),
        ("kubernetes", POD.replace("_", "-")),
        ("session", "3 of uid 1000"),
        ("slurm", "4711"),
        ("systemd", "init.scope"),
        ("systemd", "notebook.service of uid 1000"),
        ("systemd", "vllm.service"),
    ]
    vllm = reading.groups[-1]
    assert (vllm.cpu_seconds_total, vllm.memory_bytes) == (3.0, 4096)
    assert [one.name for one in reading.slices] == ["init.scope", "system.slice", "user.slice"]


def test_user_units_are_not_listed_as_system_units(tmp_path: Path) -> None:
    manager = "/user.slice/user-{}.slice/user@{}.service"
    files = groups(
        "/init.scope",
        "/system.slice/dbus.service",
        *(
            manager.format(uid, uid) + unit
            for uid in (1000, 1001)
            for unit in ("/init.scope", "/session.slice/dbus.service")
        ),
    )

    reading = read(write_tree(tmp_path, files))

    assert [(group.name, group.cpu_seconds_total) for group in reading.groups] == [
        ("dbus.service", 2.0),
        ("dbus.service of uid 1000", 4.0),
        ("dbus.service of uid 1001", 6.0),
        ("init.scope", 1.0),
        ("init.scope of uid 1000", 3.0),
        ("init.scope of uid 1001", 5.0),
    ]


def test_a_pod_is_called_by_its_name_where_the_kubelet_keeps_its_logs(tmp_path: Path) -> None:
    uid = POD.replace("_", "-")
    files = groups(f"/kubepods/pod{uid}", f"/kubepods/pod{'ab12' * 8}")
    files[f"var/log/pods/team-a_llama-0_{uid}/vllm/0.log"] = ""

    reading = read(write_tree(tmp_path, files))

    assert names(reading) == [("kubernetes", "ab12" * 8), ("kubernetes", "team-a/llama-0")]


def test_leftover_cgroups_of_ended_jobs_are_ignored(tmp_path: Path) -> None:
    files = groups("/esnode-jobs", f"/esnode-jobs/{'0' * 26}-1", "/a.service")
    files["sys/fs/cgroup/esnode-jobs/cgroup.events"] = "populated 0\nfrozen 0\n"
    files["sys/fs/cgroup/a.service/cgroup.events"] = "populated 1\nfrozen 0\n"

    assert names(read(write_tree(tmp_path, files))) == [("systemd", "a.service")]


def test_hybrid_cgroup_host_is_read_through_v2(
    tmp_path: Path,
) -> None:
    files = groups("/system.slice/a.service", base="sys/fs/cgroup/unified")
    del files["sys/fs/cgroup/unified/system.slice/a.service/memory.current"]

    (group,) = read(write_tree(tmp_path, files)).groups

    assert (group.name, group.cpu_seconds_total, group.memory_bytes) == ("a.service", 1.0, None)


def test_without_version_2_there_is_a_reason(tmp_path: Path) -> None:
    reading = read(write_tree(tmp_path, {"sys/fs/cgroup/cpu/tasks": ""}))

    assert (reading.groups, reading.cpu_seconds_total) == ((), None)
    assert "systemd.unified_cgroup_hierarchy=1" in reading.absent[0].reason


def test_processes_are_read_only_when_wanted_and_with_any_name(tmp_path: Path) -> None:
    fields = ["0"] * 50
    fields[0], fields[11], fields[12], fields[19], fields[21] = "S", "150", "50", "5500", "3"
    files = {**groups(), "proc/812/stat": f"812 (a) b (c) {' '.join(fields)}\n"}
    tree = write_tree(tmp_path, files)

    assert read(tree).processes == ()
    (process,) = read(tree, has_processes=True).processes

    assert (process.pid, process.name, process.cpu_seconds_total) == (812, "a) b (c", 2.0)
    assert (process.started_ticks_count, process.memory_bytes) == (
        5500, 3 * os.sysconf("SC_PAGE_SIZE"),
    )  # fmt: skip


def test_process_list_includes_the_test_process() -> None:
    reading = CgroupCollector(HostRoot(), has_processes=True).read()

    assert os.getpid() in [process.pid for process in reading.processes]


def test_transient_cgroups_leak_no_descriptors(tmp_path: Path) -> None:
    collector = CgroupCollector(root_of(write_tree(tmp_path, groups("/a.service"))))
    collector.read()
    before = len(os.listdir("/proc/self/fd"))

    for number in range(20):
        path = f"/run-{number}.scope"
        write_tree(tmp_path, groups("/a.service", path))
        assert len(collector.read().groups) == 2
        shutil.rmtree(tmp_path / "sys/fs/cgroup" / path.lstrip("/"))

    assert len(os.listdir("/proc/self/fd")) <= before + 4


def test_slurm_jobs_named_by_sluid_are_counted_separately(tmp_path: Path) -> None:
    scope = "/system.slice/slurmstepd.scope"
    jobs = ["s5K1KKYAYG5D00", "sEKNKTV3WPV500"]
    files = groups(scope, *(f"{scope}/{job}{step}" for job in jobs for step in ("", "/step_0")))

    assert names(read(write_tree(tmp_path, files))) == [("slurm", job) for job in jobs]


def test_slurm_job_named_by_sluid_is_exported_under_its_job_id(tmp_path: Path) -> None:
    scope = "/system.slice/slurmstepd.scope"
    job = f"{scope}/sEKNKTV3WPV500"
    files = groups(scope, job) | {
        f"sys/fs/cgroup{job}/step_batch/slurm/cgroup.procs": "811\n",
        "proc/811/cmdline": "slurmstepd: [3385.batch]\0",
        f"sys/fs/cgroup{job}/step_batch/user/task_0/cgroup.procs": "812\n",
        "proc/812/cmdline": "slurmstepd: [1.0]\0",  # a user's process can take any title
    }

    assert names(read(write_tree(tmp_path, files))) == [("slurm", "3385")]

"""Cgroup usage of services, sessions, pods, containers and jobs.

The walk stops at each workload's cgroup, so CPU time is never counted twice. Source: kernel
documentation, admin-guide/cgroup-v2; proc(5), /proc/PID/stat.
"""

import os
import re
from collections.abc import Iterator

from cluster.base.structs import replace
from esnode.drivers.descriptor_cache import DescriptorCache
from esnode.drivers.files import Unreadable, list_folder, parse_count, read_number, read_text
from esnode.model.readings.gpu import ProcessOwner
from esnode.model.readings.host import Absence
from esnode.model.readings.work import GroupReading, ProcessReading, WorkReading
from esnode.telemetry.collectors.process_owners import SLUID, parse_process_owner
from esnode.telemetry.collectors.root import HostRoot
from esnode.telemetry.collectors.slurm_job_ids import SlurmJobIds

GROUPS_MAX = 4096
"""Cgroups visited per read."""
DEPTH_MAX = 8

_USAGE = re.compile(r"^usage_usec (\d{1,20})$", re.MULTILINE)
_HOLDS_JOBS = re.compile(rf"esnode-jobs|job_\d+|{SLUID}|kubepods.*")
"""Workload cgroups nested in a service such as slurmstepd, esnode or k3s."""
_STAT_FIELDS = 22
"""Number of `/proc/PID/stat` fields read, starting at the state."""
_STAT_POSITIONS = (11, 12, 19, 21)
"""The positions of utime, stime, starttime and rss among those fields."""


class CgroupCollector:
    """Reads cgroup usage and, optionally, process usage.

    `_walk` descends the hierarchy until `parse_process_owner` recognises a workload. Cgroups of the
    same workload are added up. Top-level cgroups are reported apart, as slices.
    """

    name = "work"

    def __init__(
        self,
        root: HostRoot,
        *,
        has_processes: bool = False,
        ticks_per_second: int | None = None,
    ) -> None:
        self._root = root
        self._slurm_ids = SlurmJobIds(root.procfs, root.sysfs)
        self._has_processes = has_processes
        self._read_file = DescriptorCache()
        self._ticks_per_second = ticks_per_second or os.sysconf("SC_CLK_TCK")

    def read(self) -> WorkReading:
        """Read all cgroups. A missing cgroup v2 hierarchy is reported in `absent`."""
        self._read_file.begin_round()
        absent: list[Absence] = []
        base = self._find_base()
        if base is None:
            reason = (
                f"no cgroup v2 hierarchy under {self._root.sys('fs/cgroup')}: boot with "
                "systemd.unified_cgroup_hierarchy=1, or mount the host's /sys recursively"
            )
            absent.append(Absence(what="groups", reason=reason))
        pods = self._read_pods()
        names = {uid: f"{namespace}/{name}" for uid, namespace, name in pods}
        groups: dict[tuple[str, str], GroupReading] = {}
        slices: list[GroupReading] = []

        # Top-level slices are listed apart. Other cgroups with the same owner are added up.
        for owner, folder, is_top in self._walk(base, absent) if base else ():
            if owner.kind == "kubernetes":
                owner = replace(owner, name=names.get(owner.name, owner.name))
            reading = self._read_group(self._slurm_ids.resolve(owner), folder)
            if reading is None:
                continue
            if is_top:
                slices.append(reading)
            else:
                key = (owner.kind, owner.name)
                groups[key] = _add(groups[key], reading) if key in groups else reading
        return WorkReading(
            cpu_seconds_total=self._cpu_seconds(base) if base else None,
            groups=tuple(group for _, group in sorted(groups.items())),
            slices=tuple(slices),
            processes=tuple(self._read_processes()) if self._has_processes else (),
            pods=pods,
            absent=tuple(absent),
        )

    def _find_base(self) -> str | None:
        base = self._root.sys("fs/cgroup")
        for folder in (base, f"{base}/unified"):
            if os.path.exists(f"{folder}/cgroup.controllers"):
                return folder
        return None

    def _walk(self, base: str, absent: list[Absence]) -> Iterator[tuple[ProcessOwner, str, bool]]:
        """Yield (owner, directory, is top-level) for workload and top-level cgroups."""
        pending = [("", 0)]
        visited_count = 0
        while pending:
            path, depth = pending.pop()
            for child in _list_groups(base + path):
                visited_count += 1
                if visited_count > GROUPS_MAX:
                    reason = f"more than {GROUPS_MAX} control groups: the others are not counted"
                    absent.append(Absence(what="groups", reason=reason))
                    return
                child_path = f"{path}/{child}"
                if not self._has_processes_in(base + child_path):
                    continue
                if not depth:
                    yield (
                        ProcessOwner(kind="slice", name=_printable(child)),
                        base + child_path,
                        True,
                    )
                owner = parse_process_owner(f"0::{child_path}\n")
                if owner is None or self._holds_jobs(owner, base + child_path):
                    if depth < DEPTH_MAX:
                        pending.append((child_path, depth + 1))
                else:
                    yield owner, base + child_path, False

    def _has_processes_in(self, folder: str) -> bool:
        """Whether the cgroup is populated. Finished jobs may leave empty cgroups behind."""
        text = self._read_file(f"{folder}/cgroup.events")
        return isinstance(text, Unreadable) or "populated 0" not in text

    def _holds_jobs(self, owner: ProcessOwner, folder: str) -> bool:
        """Whether a systemd unit contains other workloads, so that the walk must enter it."""
        if owner.kind != "systemd":
            return False
        is_manager = owner.name.startswith("user@")  # a per-user systemd instance
        return is_manager or any(map(_HOLDS_JOBS.fullmatch, _list_groups(folder)))

    def _read_group(self, owner: ProcessOwner, folder: str) -> GroupReading | None:
        cpu_seconds = self._cpu_seconds(folder)
        if cpu_seconds is None:  # the cgroup was removed
            return None
        memory = read_number(f"{folder}/memory.current", parse_count, self._read_file)
        return GroupReading(
            kind=owner.kind,
            name=owner.name,
            cpu_seconds_total=cpu_seconds,
            memory_bytes=None if isinstance(memory, Unreadable) else memory,
        )

    def _cpu_seconds(self, folder: str) -> float | None:
        text = self._read_file(f"{folder}/cpu.stat")
        match = None if isinstance(text, Unreadable) else _USAGE.search(text)
        count = parse_count(match[1]) if match else None
        return None if count is None else count / 1e6

    def _read_pods(self) -> tuple[tuple[str, str, str], ...]:
        """List pods from the kubelet's log directories, named ``namespace_name_uid``.

        Neither of the names may hold an underscore. Source: kubernetes, pkg/kubelet/kuberuntime,
        BuildPodLogsDirectory.
        """
        listed = list_folder(self._root.within("/var/log/pods"))
        pods = []
        for folder in () if isinstance(listed, Unreadable) else listed:
            parts = folder.split("_")
            if len(parts) == 3:
                namespace, name, uid = parts
                pods.append((uid, namespace, name))
        return tuple(pods)

    def _read_processes(self) -> Iterator[ProcessReading]:
        procfs = os.fspath(self._root.procfs)
        for name in os.listdir(procfs):
            if name.isdigit():
                text = read_text(f"{procfs}/{name}/stat")
                process = None if isinstance(text, Unreadable) else self._parse_stat(text)
                if process is not None:
                    yield process

    def _parse_stat(self, text: str) -> ProcessReading | None:
        """Parse `/proc/PID/stat`. The name may contain parentheses, so split at the last one."""
        head, _, rest = text.rpartition(") ")
        number, _, name = head.partition(" (")
        pid = parse_count(number)
        fields = rest.split()[:_STAT_FIELDS]
        if pid is None or len(fields) < _STAT_FIELDS:
            return None
        counts = [parse_count(fields[position]) for position in _STAT_POSITIONS]
        if None in counts:
            return None
        user, system, started, pages = (count or 0 for count in counts)
        return ProcessReading(
            pid=pid,
            started_ticks_count=started,
            name=_printable(name),
            cpu_seconds_total=(user + system) / self._ticks_per_second,
            memory_bytes=pages * os.sysconf("SC_PAGE_SIZE"),
        )


def _list_groups(folder: str) -> list[str]:
    try:
        with os.scandir(folder) as entries:
            return sorted(entry.name for entry in entries if entry.is_dir(follow_symlinks=False))
    except OSError:  # the cgroup was removed
        return []


def _add(reading: GroupReading, other: GroupReading) -> GroupReading:
    """Sum two cgroups of one workload, such as a pod's separate containers."""
    known = [group.memory_bytes for group in (reading, other) if group.memory_bytes is not None]
    return GroupReading(
        kind=reading.kind,
        name=reading.name,
        cpu_seconds_total=reading.cpu_seconds_total + other.cpu_seconds_total,
        memory_bytes=sum(known) if known else None,
    )


def _printable(name: str) -> str:
    return "".join(char if char.isprintable() else "?" for char in name)[:80]

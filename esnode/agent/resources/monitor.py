"""Refills the disk reserve, and names the largest jobs when a resource runs low.

The monitor stops no job and deletes no file. Jobs are measured only while a resource is low.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import trio

from cluster.base import system
from cluster.base.reserve import reserve_of
from cluster.base.rows import printable
from cluster.status.conditions import Condition, ConditionKind
from esnode.agent.resources.directory_usage import DirectoryUsage, measure_all
from esnode.agent.resources.working_disks import WorkingDisks, subject_of
from esnode.base.beat import next_snapshot
from esnode.base.clock import monotonic_seconds
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.process import resource_limits
from esnode.model.job_states import LIVE_PHASES
from esnode.model.readings.host import FilesystemReading
from esnode.model.readings.snapshot import Snapshot

POLL_SECONDS = 2.0
PAUSE_RATIO = 20
"""After measuring directories, the monitor waits this many times as long before it does again."""
PAUSE_SECONDS_MAX = 120.0
LOW_RATIO = 0.05
LOW_DISK_BYTES_MAX = 10 * 2**30
LOW_INODES_MAX = 100_000
LOW_MEMORY_BYTES_MAX = 4 * 2**30
RECOVERY_FACTOR = 1.2
"""A resource stays low until this multiple of its threshold is free, so that no alert flaps."""
HIGH_TASKS_RATIO = 0.8
NAMED_JOBS_MAX = 3
NAMED_RATIO_MIN = 0.01
"""A job that uses less than this fraction of the used amount is not the cause, and is not named."""


class _JobUse(NamedTuple):
    job: Job
    amount: int
    is_complete: bool = True


class ResourceMonitor:
    """Reports one `resource_low` condition for each of disk, inodes, memory and processes.

    Disk and inodes are those of the state disk. Each other disk of a running job has one more.
    """

    def __init__(self, work: WorkloadManager, state_folder: Path) -> None:
        self._work = work
        self._state_folder = state_folder
        self._memory: tuple[int, int] | None = None
        """Available and total bytes."""
        self._filesystems: tuple[FilesystemReading, ...] = ()
        self._working_disks = WorkingDisks(state_folder)
        self._messages: dict[str, str] = {}
        """By resource."""
        self._usages: dict[Path, DirectoryUsage] = {}
        self._measure_at_seconds = 0.0
        self._limiter = trio.CapacityLimiter(1)

    def observe(self, snapshot: Snapshot) -> None:
        """Note the node's memory and file systems."""
        self._filesystems = snapshot.filesystems
        memory = snapshot.memory
        if memory is None or memory.usable_bytes is None or memory.total_bytes is None:
            self._memory = None
        else:
            self._memory = memory.usable_bytes, memory.total_bytes

    def conditions(self) -> Iterable[Condition]:
        """Return the result of the last check."""
        return [
            Condition.of(ConditionKind.RESOURCE_LOW, message, resource)
            for resource, message in self._messages.items()
        ]

    async def run(self) -> None:
        """Check all resources until cancelled."""
        while True:
            jobs = tuple(self._work.job_table)
            live = self._work.job_table.held(*LIVE_PHASES)
            pids = {job.id: self._work.pids_of(job.id) for job in live}
            messages = await trio.to_thread.run_sync(
                self._check,
                jobs,
                live,
                pids,
                trio.current_time(),
                abandon_on_cancel=True,
                limiter=self._limiter,
            )
            self._messages = messages | await self._check_working_disks(live)
            await next_snapshot(POLL_SECONDS)

    async def _check_working_disks(self, jobs: Sequence[Job]) -> dict[str, str]:
        """Use telemetry's readings, and measure no job: a walk of a file server is too costly."""
        live = [job for job in jobs if job.is_live]
        filesystems = self._filesystems if live else ()
        shortages = {
            reading.mount: text for reading in filesystems if (text := self._shortage(reading))
        }
        if not shortages:
            return {}
        users = await self._working_disks.jobs_by_mount(live, [one.mount for one in filesystems])
        return {
            subject_of(mount): f"{printable(mount.mountpoint)} has {text} free. "
            + _name_users(users[mount])
            for mount, text in shortages.items()
            if mount in users
        }

    def _shortage(self, reading: FilesystemReading) -> str:
        """Say what is left of a writable file system, if that is little."""
        if reading.mount.read_only:
            return ""
        subject = subject_of(reading.mount)
        if self._is_low(subject, reading.available_bytes, reading.size_bytes, LOW_DISK_BYTES_MAX):
            return f"{_size(reading.available_bytes)} of {_size(reading.size_bytes)}"
        free, total = reading.inodes_free, reading.inodes_total
        if free is not None and total and self._is_low(subject, free, total, LOW_INODES_MAX):
            return f"{free:,} of {total:,} inodes"
        return ""

    def _check(
        self,
        jobs: Sequence[Job],
        live: Sequence[Job],
        pids: Mapping[JobId, Sequence[int]],
        now_seconds: float,
    ) -> dict[str, str]:
        messages = self._check_disk(jobs, now_seconds)
        # A node that has no jobs and enough space needs no reserve.
        if (jobs or messages) and (reserve := reserve_of(self._state_folder)):
            reserve.refill()
        if live:
            messages |= self._check_memory(live, pids) | self._check_tasks(live, pids)
        return messages

    def _is_low(self, resource: str, free: int, total: int, threshold_max: int) -> bool:
        factor = RECOVERY_FACTOR if resource in self._messages else 1.0
        return free < factor * min(LOW_RATIO * total, threshold_max)

    def _check_disk(self, jobs: Sequence[Job], now_seconds: float) -> dict[str, str]:
        try:
            disk = system.statvfs(str(self._state_folder))
        except OSError:  # the writers of the state directory report that
            return {}
        free_bytes = disk.f_bavail * disk.f_frsize
        total_bytes = disk.f_blocks * disk.f_frsize
        is_space_low = self._is_low("disk", free_bytes, total_bytes, LOW_DISK_BYTES_MAX)
        are_inodes_low = self._is_low("inodes", disk.f_favail, disk.f_files, LOW_INODES_MAX)
        if not is_space_low and not are_inodes_low:
            self._measure_at_seconds = 0.0
            return {}

        usages = self._measure(jobs, now_seconds)
        messages = {}
        if is_space_low:
            uses = [_JobUse(job, usage.size_bytes, usage.is_complete) for job, usage in usages]
            used_bytes = total_bytes - disk.f_bfree * disk.f_frsize
            messages["disk"] = (
                f"The state disk has {_size(free_bytes)} of {_size(total_bytes)} free. "
                + _name_largest(uses, used_bytes, _size)
            )
        if are_inodes_low:
            uses = [_JobUse(job, usage.files_count, usage.is_complete) for job, usage in usages]
            messages["inodes"] = (
                f"The state disk has {disk.f_favail:,} of {disk.f_files:,} inodes free. "
                + _name_largest(uses, disk.f_files - disk.f_ffree, "{:,} files".format)
            )
        return messages

    def _measure(self, jobs: Sequence[Job], now_seconds: float) -> list[tuple[Job, DirectoryUsage]]:
        """Return the usage of each job's directory, from the last measurement if that is recent."""
        folders = {self._work.folder_of(job.id): job for job in jobs}
        if now_seconds >= self._measure_at_seconds:
            began = monotonic_seconds()
            self._usages = measure_all(tuple(folders))
            pause_seconds = min(PAUSE_RATIO * (monotonic_seconds() - began), PAUSE_SECONDS_MAX)
            self._measure_at_seconds = now_seconds + pause_seconds
        return [(folders[path], usage) for path, usage in self._usages.items() if path in folders]

    def _check_memory(
        self, jobs: Sequence[Job], pids: Mapping[JobId, Sequence[int]]
    ) -> dict[str, str]:
        if self._memory is None:
            return {}
        free_bytes, total_bytes = self._memory
        if not self._is_low("memory", free_bytes, total_bytes, LOW_MEMORY_BYTES_MAX):
            return {}
        uses = [
            _JobUse(job, resource_limits.memory_in_use(self._groups_of(job), pids[job.id]))
            for job in jobs
        ]
        return {
            "memory": f"The node has {_size(free_bytes)} of {_size(total_bytes)} memory available. "
            + _name_largest(uses, total_bytes - free_bytes, _size)
        }

    def _check_tasks(
        self, jobs: Sequence[Job], pids: Mapping[JobId, Sequence[int]]
    ) -> dict[str, str]:
        counts = [resource_limits.count_tasks(self._groups_of(job), pids[job.id]) for job in jobs]
        ratio = HIGH_TASKS_RATIO / (RECOVERY_FACTOR if "processes" in self._messages else 1.0)
        limits = [
            count.job_limit for count in counts if count.tasks_count >= ratio * count.job_limit
        ]
        total_count = sum(count.tasks_count for count in counts)
        shared_limit = min(count.shared_limit for count in counts)
        if limits:
            text = f"A job is near its limit of {min(limits):,.0f} processes and threads. "
        elif total_count >= ratio * shared_limit:
            text = f"The jobs are near their limit of {shared_limit:,.0f} processes and threads. "
        else:
            return {}
        uses = [_JobUse(job, count.tasks_count) for job, count in zip(jobs, counts, strict=True)]
        return {"processes": text + _name_largest(uses, total_count, "{:,}".format)}

    def _groups_of(self, job: Job) -> tuple[Path, ...]:
        """Return the cgroups that hold the job's work. A container runs outside of them."""
        is_container = job.spec is not None and container_command(job.spec.command)
        return () if is_container else self._work.adapter.groups_of(job)


def _name_largest(uses: Iterable[_JobUse], used: int, format_amount: Callable[[int], str]) -> str:
    named = [use for use in uses if not use.is_complete or use.amount > NAMED_RATIO_MIN * used]
    named.sort(key=lambda use: -use.amount)
    if not named:
        return "No esnode job uses much of it"
    return "Largest jobs: " + "; ".join(
        f"{job.name} ({job.id}) of {job.owner.user or job.owner.uid}, "
        f"{'' if is_complete else 'at least '}{format_amount(amount)}"
        for job, amount, is_complete in named[:NAMED_JOBS_MAX]
    )


def _name_users(jobs: Sequence[Job]) -> str:
    names = [f"{job.name} ({job.id}) of {job.owner.user or job.owner.uid}" for job in jobs]
    more = f"; and {len(names) - NAMED_JOBS_MAX} more" if len(names) > NAMED_JOBS_MAX else ""
    return f"Jobs that work there: {'; '.join(names[:NAMED_JOBS_MAX])}{more}"


def _size(size_bytes: int) -> str:
    from esnode.base.text import size

    return size(size_bytes)

"""Finds the running jobs that write to a file system, other than the state disk."""

import hashlib
import os
from collections.abc import Sequence
from pathlib import Path

from cluster.base.rows import printable
from cluster.status.conditions import SHARED_VOLUME_PREFIX
from esnode.base.user_checks import check_user_files, files_deadline
from esnode.base.user_folders import reach
from esnode.jobs.model.job import Job
from esnode.jobs.process.hung_folders import folders_of
from esnode.model.readings.host import Mount
from esnode.power.rack import mounts

_SHARED_TYPES = frozenset({
    "beegfs", "ceph", "cifs", "fuse.ceph-fuse", "fuse.gcsfuse", "fuse.glusterfs", "fuse.juicefs",
    "fuse.sshfs", "gpfs", "lustre", "nfs", "nfs4", "panfs", "smb3", "wekafs",
})  # fmt: skip
_SUBJECT_CHARACTERS_MAX = 48
"""Gossip cuts a longer subject, which could make two volumes look like one."""
_RESOLVE_SECONDS = 1.0


def subject_of(mount: Mount) -> str:
    """Name a local disk by its mount point, and a shared one as every node would name it."""
    if mount.filesystem_type not in _SHARED_TYPES:
        return printable(mount.mountpoint)
    subject = SHARED_VOLUME_PREFIX + printable(mount.device)
    if len(subject) <= _SUBJECT_CHARACTERS_MAX:
        return subject
    digest = hashlib.sha256(subject.encode()).hexdigest()[:8]
    return f"{subject[: _SUBJECT_CHARACTERS_MAX - len(digest) - 1]}~{digest}"


class WorkingDisks:
    """Maps jobs' folders to mount points. Each folder is looked up once, because that can hang."""

    def __init__(self, state_folder: Path) -> None:
        self._state_folder = str(state_folder)
        self._mountpoints: dict[str, str] = {}

    async def jobs_by_mount(
        self, jobs: Sequence[Job], known: Sequence[Mount]
    ) -> dict[Mount, list[Job]]:
        """Return the jobs on each of the `known` mounts. The state disk has a check of its own."""
        folders = {job.id: _written_folders(job) for job in jobs}
        wanted = {self._state_folder}.union(*folders.values())
        found = {path: point for path, point in self._mountpoints.items() if path in wanted}
        for path in sorted(wanted - found.keys()):
            with files_deadline(_RESOLVE_SECONDS):
                found[path] = await check_user_files(_mountpoint_of, path)
        self._mountpoints = found

        by_point = {mount.mountpoint: mount for mount in known}
        state = by_point.get(found.get(self._state_folder, ""))
        users: dict[Mount, list[Job]] = {}
        for job in jobs:
            for point in {found.get(path, "") for path in folders[job.id]} & by_point.keys():
                if not _is_same_disk(by_point[point], state):
                    users.setdefault(by_point[point], []).append(job)
        return users


def _is_same_disk(mount: Mount, other: Mount | None) -> bool:
    """A bind mount has its disk's device, but all tmpfs mounts share a mere name."""
    return other is not None and (
        mount == other or (mount.device == other.device and mount.device.startswith("/"))
    )


def _written_folders(job: Job) -> list[str]:
    if job.spec is None:
        return []
    log = job.spec.log_copy_path or ""
    return folders_of(job.spec) + ([os.path.dirname(log)] if os.path.isabs(log) else [])


def _mountpoint_of(folder: str) -> str:
    """Return the mount point behind any symbolic links; empty if it is unknown. Blocks."""
    try:
        path = os.path.realpath(reach(folder))
        lines = mounts.MOUNTS.read_text(encoding="utf-8", errors="replace").splitlines()
    except OSError, ValueError:
        return ""
    mount = mounts.mount_of(path, lines)
    return mount[0] if mount else ""

"""Filesystem usage collector. One worker per mount, because statfs(2) can hang on NFS."""

import os
import re
from collections.abc import Callable

from cluster.base import system
from esnode.drivers.files import Unreadable, explain_error, read_text
from esnode.model.readings.host import FilesystemReading, Mount
from esnode.telemetry.collectors.base import CollectFailed, Discovery
from esnode.telemetry.collectors.exclusions import is_excluded
from esnode.telemetry.collectors.root import HostRoot

PSEUDO_TYPES = frozenset(
    [
        "autofs",
        "binfmt_misc",
        "bpf",
        "cgroup",
        "cgroup2",
        "configfs",
        "debugfs",
        "devpts",
        "devtmpfs",
        "efivarfs",
        "erofs",
        "fusectl",
        "fuse.gvfsd-fuse",
        "fuse.lxcfs",
        "fuse.portal",
        "hugetlbfs",
        "iso9660",
        "mqueue",
        "nsfs",
        "overlay",
        "proc",
        "procfs",
        "pstore",
        "rootfs",
        "rpc_pipefs",
        "securityfs",
        "selinuxfs",
        "squashfs",
        "sysfs",
        "tracefs",
    ]
)
"""Pseudo filesystems and container overlays. Source: node_exporter, collector/filesystem_linux.go,
plus efivarfs, rootfs and three FUSE services.
"""

IGNORED_MOUNTPOINTS = re.compile(
    r"/(dev|proc|sys|run/credentials/.+|run/containerd/.+|run/docker/.+"
    r"|var/lib/(docker|containerd|containers/storage)/.+"
    r"|var/lib/kubelet/pods/.+/volumes/kubernetes\.io~(projected|secret|configmap|downward-api)/.+"
    r")($|/.*)",
    re.DOTALL,
)
"""System mount points (from node_exporter) and short-lived container mounts."""

_OCTAL = re.compile(r"\\([0-7]{3})")

StatFilesystem = Callable[[str], os.statvfs_result]


def _unescape(text: str) -> str:
    r"""Undo the kernel's ``\040`` for a space and the like."""
    return _OCTAL.sub(lambda match: chr(int(match[1], 8)), text) if "\\" in text else text


def parse_mountinfo(text: str) -> tuple[Mount, ...]:
    """Return the monitored mounts, sorted by mount point. Of stacked mounts the top one wins.

    Source: kernel documentation, filesystems/proc (mountinfo).
    """
    mounts: dict[str, Mount] = {}
    for line in text.split("\n"):
        # ID parent major:minor root mountpoint options [optional fields] - type source super
        before, separator, after = line.partition(" - ")
        mount_fields = before.split(" ")
        filesystem_fields = after.split(" ")
        if not separator or len(mount_fields) < 6 or len(filesystem_fields) < 2:
            continue
        escaped_mountpoint, mount_options = mount_fields[4:6]
        kind, source, *super_options = filesystem_fields
        mountpoint = _unescape(escaped_mountpoint)
        if not mountpoint.startswith("/") or "\0" in mountpoint:
            continue
        mounts.pop(mountpoint, None)
        if kind not in PSEUDO_TYPES and not IGNORED_MOUNTPOINTS.fullmatch(mountpoint):
            # Read-only can be set on the mount, or on the filesystem (after a disk error).
            options = mount_options.split(",")
            if super_options:
                options += super_options[0].split(",")
            mounts[mountpoint] = Mount(
                mountpoint=mountpoint,
                device=_unescape(source),
                filesystem_type=kind,
                read_only="ro" in options,
            )
    return tuple(sorted(mounts.values(), key=lambda mount: mount.mountpoint))


class FilesystemCollector:
    """Discovers the host's mounts and reads each independently."""

    name = "filesystem"

    def __init__(
        self,
        root: HostRoot,
        *,
        statfs: StatFilesystem = system.statvfs,
        exclude: tuple[str, ...] = (),
    ) -> None:
        self._root = root
        self._exclude = exclude
        self._statfs = statfs

    def discover(self) -> Discovery[tuple[Mount, ...], Mount]:
        """List the mounts as process 1 sees them, else as this process does.

        Raises:
            CollectFailed: neither list could be read.
        """
        text = read_text(self._root.proc("1/mountinfo"))
        if isinstance(text, Unreadable):
            own = read_text(self._root.proc("self/mountinfo"))
            if isinstance(own, Unreadable):
                raise CollectFailed(f"{text.reason}; {own.reason}")
            mounts = self._as_host_sees(parse_mountinfo(own))
        else:
            mounts = parse_mountinfo(text)
        mounts = tuple(
            mount for mount in mounts if not is_excluded(mount.mountpoint, self._exclude)
        )
        return Discovery(part=mounts, targets={mount.mountpoint: mount for mount in mounts})

    def _as_host_sees(self, mounts: tuple[Mount, ...]) -> tuple[Mount, ...]:
        """Select mounts under `rootfs` and strip that prefix, for an agent in a container."""
        prefix = os.fspath(self._root.rootfs).rstrip("/")
        if not prefix:
            return mounts
        return tuple(
            Mount(
                mountpoint=mount.mountpoint.removeprefix(prefix) or "/",
                device=mount.device,
                filesystem_type=mount.filesystem_type,
                read_only=mount.read_only,
            )
            for mount in mounts
            if mount.mountpoint == prefix or mount.mountpoint.startswith(f"{prefix}/")
        )

    def read(self, target: Mount) -> FilesystemReading:
        """Call statfs, which may block indefinitely; raise `CollectFailed` if it fails."""
        path = self._root.within(target.mountpoint)
        try:
            status = self._statfs(path)
        except OSError as error:
            # repr() escapes newlines in the path.
            raise CollectFailed(f"statfs: {explain_error(repr(path), error).reason}") from None
        except ValueError:
            raise CollectFailed(f"statfs: {path!r} is not a valid file name") from None
        return FilesystemReading(
            mount=target,
            size_bytes=status.f_blocks * status.f_frsize,
            free_bytes=status.f_bfree * status.f_frsize,
            available_bytes=status.f_bavail * status.f_frsize,
            # Filesystems without a fixed inode table (btrfs, FAT) report 0 for both.
            inodes_total=status.f_files or None,
            inodes_free=status.f_ffree if status.f_files else None,
        )

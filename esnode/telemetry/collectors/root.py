"""Host filesystem paths and file helpers shared by collectors."""

import os
from collections.abc import Callable

from cluster.base.structs import dataclass
from esnode.drivers.files import Unreadable, list_folder, read_text
from esnode.model.readings.host import Absence
from esnode.telemetry.collectors.base import CollectFailed


@dataclass(frozen=True, slots=True, kw_only=True)
class HostRoot:
    """Mount points of the host's `/proc`, `/sys` and `/`, which differ in containers."""

    procfs: str | os.PathLike[str] = "/proc"
    sysfs: str | os.PathLike[str] = "/sys"
    rootfs: str | os.PathLike[str] = "/"

    def proc(self, name: str) -> str:
        """Path of a file below the host's `/proc`."""
        return f"{os.fspath(self.procfs)}/{name}"

    def sys(self, name: str) -> str:
        """Path of a file below the host's `/sys`."""
        return f"{os.fspath(self.sysfs)}/{name}"

    def within(self, mountpoint: str) -> str:
        """Translate an absolute host path to a path under `rootfs`."""
        return f"{os.fspath(self.rootfs).rstrip('/')}{mountpoint}" or "/"


def read_section[Value](
    path: str, parse: Callable[[str], Value | None], *, what: str, absent: list[Absence]
) -> Value | None:
    """Read and parse a file; on failure, append the reason to `absent` and return None."""
    text = read_text(path)
    if isinstance(text, Unreadable):
        absent.append(Absence(what=what, reason=text.reason))
        return None
    value = parse(text)
    if value is None:
        state = "is not in the expected format" if text.strip() else "is empty"
        absent.append(Absence(what=what, reason=f"{path} {state}"))
    return value


def note_missing(names: dict[str, str], found: object, *, path: str, absent: list[Absence]) -> None:
    """Add each ``None`` field of `found` to `absent`; `names` maps fields to kernel names."""
    for field, kernel_name in names.items():
        if getattr(found, field) is None:
            absent.append(
                Absence(what=field, reason=f"{path} has no usable value for {kernel_name}")
            )


def require_sysfs(root: HostRoot) -> None:
    """Check that sysfs is mounted, to distinguish missing hardware from a wrong path.

    Raises:
        CollectFailed: the folder cannot be listed or is empty.
    """
    listed = list_folder(os.fspath(root.sysfs))
    if isinstance(listed, Unreadable):
        raise CollectFailed(f"no sysfs: {listed.reason}")
    if not listed:
        raise CollectFailed(f"no sysfs: {os.fspath(root.sysfs)} is empty; is it mounted there?")

"""Job cgroups (v1 and v2): detection, limits, usage, freezing and killing.

Source: kernel documentation, cgroup-v2 and cgroup-v1.

A parameter named `own` is the content of /proc/self/cgroup, that is, the agent's own cgroups. A
*parent* is the directory in which the jobs' cgroups are created.
"""

import contextlib
import errno
import os
from collections.abc import Iterable, Sequence
from pathlib import Path

from cluster.base.structs import dataclass
from esnode.jobs.process.resource_limits import limit_tasks

ROOT = Path("/sys/fs/cgroup")
PARENT = "esnode-jobs"
V1_CONTROLLERS = ("freezer", "cpu", "cpuacct", "memory", "devices", "pids")
V2_CONTROLLERS = ("cpu", "memory")
_SUBGROUP = "agent"
_NO_MEMORY_CONTROLLER = "the kernel's memory controller is not available to the agent"
_SHARES_PER_CPU = 1024
_READ_BYTES = 65_536
_GONE = (errno.ENOENT, errno.ENODEV, errno.EOPNOTSUPP)
"""The cgroup was removed, or is threaded and its parent lists the processes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CgroupUse:
    """CPU and memory usage of a cgroup."""

    cpu_seconds: float | None = None
    memory_bytes: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Cgroups:
    """The cgroup hierarchies available for jobs."""

    kind: str
    """``v2`` (killed atomically), ``v1`` (frozen, then killed) or ``none``."""
    parents: tuple[Path, ...] = ()
    """Parents of job cgroups: one on v2, one per controller on v1, both on hybrid systems."""
    reason: str = ""
    """Why cgroups are unavailable or limited."""
    why_no_memory_limit: str = ""
    earlier_parents: tuple[Path, ...] = ()
    """Where an agent before 0.7.0 put the jobs that may still run."""

    def make(self, name: str, *, memory_bytes: int = 0, cpu_count: int = 0) -> tuple[str, ...]:
        """Create a job's cgroups, skipping limits without a controller. Raises `OSError`."""
        paths = []
        for parent in self.parents:
            path = parent / name
            _make_readable(parent)
            _make_readable(path)
            paths.append(str(path))
            limit_tasks(path)
            if memory_bytes:
                _try_write(path / "memory.max", str(memory_bytes))
                _try_write(path / "memory.swap.max", "0")
                _try_write(path / "memory.limit_in_bytes", str(memory_bytes))
                _try_write(path / "memory.memsw.limit_in_bytes", str(memory_bytes))
            if cpu_count:
                _try_write(path / "cpu.weight", str(min(10_000, 100 * cpu_count)))
                _try_write(path / "cpu.shares", str(_SHARES_PER_CPU * cpu_count))
        return tuple(paths)

    def paths_of(self, name: str) -> tuple[Path, ...]:
        """Return the job's existing cgroups."""
        parents = (*self.parents, *self.earlier_parents)
        return tuple(path for parent in parents if (path := parent / name).is_dir())

    def names(self) -> tuple[str, ...]:
        """List the names of all job cgroups. Raises `OSError`."""
        group_names: dict[str, None] = {}
        for parent in (*self.parents, *self.earlier_parents):
            with contextlib.suppress(FileNotFoundError):
                group_names.update(
                    (path.name, None) for path in sorted(parent.iterdir()) if path.is_dir()
                )
        return tuple(group_names)


def probe(root: Path = ROOT, own: str | None = None) -> Cgroups:
    """Detect where this process can create cgroups.

    That is at the top level, or else below the agent's systemd unit, which needs Delegate=yes.
    """
    own = _own_groups() if own is None else own
    if groups := _top_level_groups(root, own):
        return groups

    # Try cgroup v2, at the root or at its place in a hybrid hierarchy. There, v1 can supply the
    # controllers that v2 lacks.
    for mount in (root, root / "unified"):
        parent = mount / _parent_path(own, "")
        if (mount / "cgroup.controllers").exists() and _can_make(parent):
            _enable_controllers(mount, parent, own)
            enabled = _read(parent / "cgroup.subtree_control").split()
            missing = [name for name in V2_CONTROLLERS if name not in enabled]
            v1_parents = _v1_parents(root, own, ("cpu", "cpuacct", "memory")) if missing else ()
            pids_parents = () if "pids" in enabled else _v1_parents(root, own, ("pids",))
            limitation = (
                "" if v1_parents or not missing else f"no limits: {parent} has no {missing[0]}"
            )
            has_memory = "memory" in enabled or _has_v1_memory(v1_parents)
            return Cgroups(
                kind="v2",
                parents=tuple(dict.fromkeys((parent, *v1_parents, *pids_parents))),
                reason=limitation,
                why_no_memory_limit="" if has_memory else _why_no_memory(parent),
            )

    # Otherwise use v1, which is usable only with its freezer controller.
    parents = _v1_parents(root, own, V1_CONTROLLERS)
    if any((parent / "freezer.state").exists() for parent in parents):
        why_not = "" if _has_v1_memory(parents) else _NO_MEMORY_CONTROLLER
        return Cgroups(kind="v1", parents=parents, why_no_memory_limit=why_not)
    reason = f"cannot create a cgroup under {root}"
    return Cgroups(kind="none", reason=reason, why_no_memory_limit=f"the agent {reason}")


def _top_level_groups(root: Path, own: str) -> Cgroups | None:
    """On cgroup v2, return a top-level parent if jobs below the agent's unit could have no limits.

    The agent can enable controllers in its systemd unit's cgroup only if the unit runs it in a
    subgroup (see `_enable_controllers`). A top-level cgroup belongs to no unit, so systemd leaves
    it alone.
    """
    below_unit = root / _parent_path(own, "")
    parent = root / PARENT
    if below_unit == parent or f".service/{_SUBGROUP}" in own:
        return None
    if "memory" not in _read(root / "cgroup.controllers").split() or not _can_make(parent):
        return None
    _enable_controllers(root, parent, own)
    enabled = _read(parent / "cgroup.subtree_control").split()
    if "memory" not in enabled:
        return None
    reason = "" if "cpu" in enabled else f"no limits: {parent} has no cpu"
    return Cgroups(kind="v2", parents=(parent,), reason=reason, earlier_parents=(below_unit,))


def _has_v1_memory(parents: Sequence[Path]) -> bool:
    return any((parent / "memory.limit_in_bytes").exists() for parent in parents)


def _why_no_memory(parent: Path) -> str:
    if not parent.parent.name.endswith(".service"):
        return _NO_MEMORY_CONTROLLER
    return (
        "the agent must run as root, or its unit needs "
        f"`DelegateSubgroup={_SUBGROUP}` (systemd 254 or later)"
    )


def _v1_parents(root: Path, own: str, names: Sequence[str]) -> tuple[Path, ...]:
    """Return one parent per mount; some controllers share a mount."""
    parents: dict[Path, None] = {}
    for name in names:
        mount = root / name
        if (mount / "cgroup.procs").exists():
            parent = mount.resolve() / _parent_path(own, name)
            if _can_make(parent):
                parents[parent] = None
    return tuple(parents)


def _enable_controllers(mount: Path, parent: Path, own: str) -> None:
    """Enable controllers for child cgroups.

    A systemd unit's cgroup must then stay empty, so systemd could not restart the agent unless it
    starts it in a subgroup. Source: cgroup-v2, "No Internal Process Constraint".
    """
    if parent.parent == mount or f".service/{_SUBGROUP}" in own:
        for folder in (parent.parent, parent):
            setting = folder / "cgroup.subtree_control"
            has_pids = "pids" in _read(folder / "cgroup.controllers").split()
            for name in ("pids", *V2_CONTROLLERS) if has_pids else V2_CONTROLLERS:
                if name not in _read(setting).split():
                    _try_write(setting, f"+{name}")


def _parent_path(own: str, controller: str) -> str:
    """Return the parent path: below the agent's systemd unit, or at the top level."""
    for line in own.splitlines():
        # A line looks like `4:cpu,cpuacct:/system.slice/esnode.service`; v2 has no names.
        _, names, path = line.split(":", 2)
        unit = path.removesuffix(f"/{_SUBGROUP}")
        if controller in names.split(",") and unit.endswith(".service"):
            return f"{unit.lstrip('/')}/{PARENT}"
    return PARENT


def _own_groups() -> str:
    try:
        return Path("/proc/self/cgroup").read_text(encoding="utf-8")
    except OSError:
        return ""


def _make_readable(group: Path) -> None:
    """Create a cgroup whose limits a job can read, whatever the agent's umask."""
    group.mkdir(parents=True, exist_ok=True)
    with contextlib.suppress(PermissionError):  # another user has delegated it
        group.chmod(group.stat().st_mode | 0o055)


def _can_make(parent: Path) -> bool:
    try:
        parent.mkdir(parents=True, exist_ok=True)
        probe_path = parent / f".probe-{os.getpid()}"
        probe_path.mkdir()
        probe_path.rmdir()
    except OSError:
        return False
    return True


def pids_in(paths: Sequence[Path]) -> tuple[int, ...]:
    """List the pids in these cgroups, recursively, ignoring removed ones. Raises `OSError`."""
    pids: dict[int, None] = {}
    for path in paths:
        for folder in _with_descendants(str(path)):
            try:
                text = _content(f"{folder}/cgroup.procs")
            except OSError as error:
                if error.errno in _GONE:
                    continue
                raise
            pids.update(dict.fromkeys(pid for pid in map(int, text.split()) if pid))
    return tuple(pids)


def _with_descendants(path: str) -> Iterable[str]:
    """Return a directory and its descendants; the link count avoids a walk on most polls."""
    try:
        is_alone = os.stat(path).st_nlink == 2  # no subdirectories
    except OSError:
        return (path,)  # reading cgroup.procs reports the error
    return (path,) if is_alone else (folder for folder, _, _ in os.walk(path))


def kill_groups(paths: Sequence[Path]) -> bool:
    """Kill through `cgroup.kill`; return whether the kernel supports it."""
    written = [_try_write(path / "cgroup.kill", "1") for path in paths]
    return any(written)


def freeze(paths: Sequence[Path], *, is_frozen: bool) -> None:
    """Freeze or thaw these cgroups."""
    for path in paths:
        _try_write(path / "cgroup.freeze", "1" if is_frozen else "0")
        _try_write(path / "freezer.state", "FROZEN" if is_frozen else "THAWED")


def remove(paths: Sequence[Path]) -> None:
    """Remove the cgroups that are empty."""
    for path in paths:
        for folder, _, _ in os.walk(path, topdown=False):
            with contextlib.suppress(OSError):
                Path(folder).rmdir()


def use_of(paths: Sequence[Path]) -> CgroupUse:
    """Read CPU and memory usage from the available controllers."""
    cpu_seconds: float | None = None
    memory_bytes: int | None = None
    for path in paths:
        usage = _read(f"{path}/cpuacct.usage")
        if usage.isdecimal():
            cpu_seconds = int(usage) / 1e9
        for line in _read(f"{path}/cpu.stat").splitlines():
            name, _, value = line.partition(" ")
            if name == "usage_usec" and value.isdecimal():
                cpu_seconds = int(value) / 1e6
        for name in ("memory.current", "memory.usage_in_bytes"):
            text = _read(f"{path}/{name}")
            if text.isdecimal():
                memory_bytes = int(text)
    return CgroupUse(cpu_seconds=cpu_seconds, memory_bytes=memory_bytes)


def _read(path: Path | str) -> str:
    try:
        return _content(path).strip()
    except OSError, ValueError:
        return ""


def _content(path: Path | str) -> str:
    """Read a small kernel file without the overhead of buffered I/O."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        pieces = [os.read(descriptor, _READ_BYTES)]
        while pieces[-1]:
            pieces.append(os.read(descriptor, _READ_BYTES))
        return b"".join(pieces).decode("ascii")
    except OSError as error:
        error.filename = str(path)
        raise
    finally:
        os.close(descriptor)


def _try_write(path: Path, text: str) -> bool:
    """Write a setting if its file exists; return whether that succeeded."""
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        os.write(descriptor, text.encode())
    except OSError:
        return False
    finally:
        os.close(descriptor)
    return True

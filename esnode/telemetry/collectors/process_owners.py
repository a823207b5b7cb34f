"""Identify a process's systemd unit, Slurm job, pod or container from its cgroup path.

No scheduler is contacted. Source: systemd.special(7); Slurm's cgroup.conf(5); kubelet's cgroup
names with both of its drivers.
"""

import re
from pathlib import Path

from esnode.model.readings.gpu import ProcessOwner

NAME_MAX = 80
# Each pattern is searched in a cgroup path. Examples, with the captured name in capitals:
#   _ESNODE      /esnode-jobs/JOB-1-0a1b2c3d
#   _SLURM       /system.slice/slurmstepd.scope/job_ID/step_0
#   _POD         /kubepods.slice/kubepods-podUID.slice/...
#   _CONTAINER   /system.slice/docker-ID....scope
#   _SESSION     /user.slice/user-UID.slice/session-NUMBER.scope
#   _USERS_UNIT  /user.slice/user-1000.slice/user@UID.service/app.slice/UNIT
#   _UNIT        /system.slice/UNIT
_ESNODE = re.compile(r"/esnode-jobs/([0-9a-z]{26})-\d+")
SLUID = r"s[0-9A-Z]{13}"
"""Slurm 26.05 names a job's cgroup by this unique ID, unless `CgroupJobIdPaths` is set."""
_SLURM = re.compile(rf"/[^/]*slurm[^/]*/(?:[^/]+/)*?(?:job_|(?=s))(\d+|{SLUID})(?:/|$)")
_POD = re.compile(r"kubepods.*?pod([0-9a-f]{8}[-_0-9a-f]{24,28})(?:\.slice)?(?:/|$)")
_CONTAINER = re.compile(r"/(?:docker|libpod|crio|cri-containerd|containerd|lxc)[-/]([0-9a-f]{12})")
_SESSION = re.compile(r"/user-(\d+)\.slice/session-([^/]+)\.scope")
_USERS_UNIT = re.compile(r"/user@(\d+)\.service/(?:.*/)?([^/]+\.(?:service|scope))(?=/|$)")
"""User units can have the same names as system units."""
_UNIT = re.compile(r"/([^/]+\.(?:service|scope))(?=/|$)")


def read_process_owner(procfs: Path, pid: int | str) -> ProcessOwner | None:
    """Return the workload that owns a process; None if unknown or the process exited."""
    try:
        text = (procfs / str(pid) / "cgroup").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return None
    return parse_process_owner(text)


def read_user(procfs: Path, pid: int | str) -> str:
    """Return a process's UID; empty if the process exited."""
    try:
        return str((procfs / str(pid)).stat().st_uid)
    except OSError:
        return ""


def parse_process_owner(text: str) -> ProcessOwner | None:
    """Parse the owner from `/proc/PID/cgroup`, preferring jobs and containers to systemd units."""
    # Each line has the form `ID:CONTROLLERS:PATH`.
    paths = [line.split(":", 2)[2] for line in text.split("\n") if line.count(":") >= 2]
    for kind, pattern in (
        ("esnode", _ESNODE),
        ("slurm", _SLURM),
        ("kubernetes", _POD),
        ("container", _CONTAINER),
    ):
        for path in paths:
            if match := pattern.search(path):
                # systemd writes the hyphens of a pod's UID as underscores.
                return ProcessOwner(kind=kind, name=match[1].replace("_", "-"))
    for path in paths:
        if session := _SESSION.search(path):
            return ProcessOwner(
                kind="session", name=f"{_printable(session[2])} of uid {session[1]}"
            )
    for path in paths:
        if unit := _USERS_UNIT.search(path):
            return ProcessOwner(kind="systemd", name=f"{_printable(unit[2])} of uid {unit[1]}")
        if units := _UNIT.findall(path):
            # Units can be nested. The innermost one owns the process.
            return ProcessOwner(kind="systemd", name=_printable(units[-1]))
    return None


def _printable(name: str) -> str:
    """Sanitize an untrusted cgroup name."""
    return "".join(char if char.isprintable() else "?" for char in name)[:NAME_MAX]

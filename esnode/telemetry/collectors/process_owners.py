"""Who looks after a process: its systemd unit, Slurm job, pod or container, by its control groups.

Its own file because each of these writes its own form of path, and all are public contracts of
theirs. Nothing is asked: a scheduler that hangs delays nobody. It must not know what a process
does.
Source: systemd.special(7); Slurm's cgroup.conf(5); kubelet's cgroup names with both of its drivers.
"""

import re
from pathlib import Path

from esnode.readings.gpu import Keeper

NAME_MAX = 80
_ESNODE = re.compile(r"/esnode-jobs/([0-9a-z]{26})-\d+")
_SLURM = re.compile(r"/[^/]*slurm[^/]*/(?:[^/]+/)*?job_(\d+)(?:/|$)")
_POD = re.compile(r"kubepods.*?pod([0-9a-f]{8}[-_0-9a-f]{24,28})(?:\.slice)?(?:/|$)")
_CONTAINER = re.compile(r"/(?:docker|libpod|crio|cri-containerd|containerd|lxc)[-/]([0-9a-f]{12})")
_SESSION = re.compile(r"/user-(\d+)\.slice/session-([^/]+)\.scope")
_USERS_UNIT = re.compile(r"/user@(\d+)\.service/(?:.*/)?([^/]+\.(?:service|scope))(?=/|$)")
"""Each user's own systemd has units of the same names as the machine's."""
_UNIT = re.compile(r"/([^/]+\.(?:service|scope))(?=/|$)")


def read_keeper(procfs: Path, pid: int | str) -> Keeper | None:
    """Who looks after a process; None for nobody that is known, and for one that is gone."""
    try:
        text = (procfs / str(pid) / "cgroup").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return None
    return keeper_of(text)


def read_user(procfs: Path, pid: int | str) -> str:
    """The uid that a process runs as; empty for one that is gone."""
    try:
        return str((procfs / str(pid)).stat().st_uid)
    except OSError:
        return ""


def keeper_of(text: str) -> Keeper | None:
    """Who that is by `/proc/PID/cgroup`: what is nearest to the work first, units last."""
    paths = [line.split(":", 2)[2] for line in text.split("\n") if line.count(":") >= 2]
    for kind, pattern in (
        ("esnode", _ESNODE),
        ("slurm", _SLURM),
        ("kubernetes", _POD),
        ("container", _CONTAINER),
    ):
        for path in paths:
            if found := pattern.search(path):
                return Keeper(kind=kind, name=found[1].replace("_", "-"))
    for path in paths:
        if session := _SESSION.search(path):
            return Keeper(kind="session", name=f"{_printable(session[2])} of uid {session[1]}")
    for path in paths:
        if unit := _USERS_UNIT.search(path):
            return Keeper(kind="systemd", name=f"{_printable(unit[2])} of uid {unit[1]}")
        if units := _UNIT.findall(path):
            return Keeper(kind="systemd", name=_printable(units[-1]))
    return None


def _printable(name: str) -> str:
    """Whoever makes a group names it."""
    return "".join(one if one.isprintable() else "?" for one in name)[:NAME_MAX]

"""The deny list of processes that no automatic action may touch, regardless of configuration.

A process with unknown attributes is protected. Kernel threads are children of kthreadd, pid 2
(kernel/kthread.c). The kernel truncates names to 15 characters (TASK_COMM_LEN).
"""

from cluster.base.structs import dataclass

COMM_CHARACTERS_MAX = 15
KTHREADD_PID = 2
FIRST_USER_UID = 1000

NAMES = (
    "systemd", "init", "dbus-daemon", "dbus-broker", "dbus-broker-launch", "sshd", "sshd-session",
    "sshd-auth", "login", "agetty", "udevd", "auditd", "rsyslogd",
    "containerd", "containerd-shim", "containerd-shim-runc-v2", "dockerd", "docker-proxy", "podman",
    "conmon", "crio", "runc", "crun", "youki", "lxcfs", "kubelet", "kube-proxy",
    "slurmd", "slurmstepd", "slurmctld", "slurmdbd", "munged",
    "nvidia-persistenced", "nv-fabricmanager", "nvidia-fabricmanager", "nvidia-imex",
    "nv-hostengine", "dcgm-exporter", "nvidia-powerd", "nvidia-device-plugin",
    "Xorg", "X", "Xwayland", "gnome-shell", "kwin_wayland", "gdm", "gdm3", "sddm", "lightdm",
)  # fmt: skip
PREFIXES = ("systemd-", "containerd-shim", "kworker", "esnode")
SHELLS = ("sh", "bash", "dash", "zsh", "fish", "ksh", "csh", "tcsh")

_TRUNCATED_NAMES = frozenset(name[:COMM_CHARACTERS_MAX] for name in NAMES)


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessAttributes:
    """Process attributes; ``None`` means unknown."""

    pid: int
    parent_pid: int | None
    uid: int | None
    name: str | None
    """The kernel's `comm`."""
    executable_name: str | None
    """Base name of the executable, if any."""
    is_ours: bool | None
    """The agent, a supervisor, or a non-job child of the agent."""
    has_terminal: bool | None
    is_session_leader: bool | None


def protection_reason(
    process: ProcessAttributes, *, allowed_uids: tuple[int, ...] = ()
) -> str | None:
    """Return why a process is protected; None if it is not.

    `allowed_uids` are exempt from the system-user rule only.
    """
    who = f"pid {process.pid}"
    if process.pid <= 1:
        return f"{who} is the init process"
    if KTHREADD_PID in (process.pid, process.parent_pid):
        return f"{who} is a kernel thread"
    unknown = _unknown_of(process)
    if unknown:
        return f"{who}: its {unknown} is unknown"
    if process.is_ours:
        return f"{who} is part of the agent"
    for name in (process.name or "", process.executable_name or ""):
        if name in NAMES or name in _TRUNCATED_NAMES or name.startswith(PREFIXES):
            return f"{who} is {name}, a protected system service"
    uid = process.uid
    if uid is None or (uid < FIRST_USER_UID and uid not in allowed_uids):
        return f"{who} belongs to the system user {uid}"
    if process.has_terminal and process.is_session_leader and process.name in SHELLS:
        return f"{who} is a login shell"
    return None


def _unknown_of(process: ProcessAttributes) -> str:
    known = {
        "parent": process.parent_pid,
        "owner": process.uid,
        "name": process.name,
        "relationship to the agent": process.is_ours,
        "terminal": process.has_terminal,
        "session": process.is_session_leader,
    }
    return next((what for what, value in known.items() if value is None), "")

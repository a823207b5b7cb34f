"""Finds out whether logging out would harm the caller's jobs.

A job runs outside any login. When a user's last login ends, systemd-logind deletes that user's
shared memory and semaphores, on which NCCL and DataLoader workers depend. Source: logind.conf(5).
"""

import os
import subprocess

from cluster.base import system

_SYSTEMD_FOLDER = "/run/systemd/system"
_LINGER_FOLDER = "/var/lib/systemd/linger"
_SYSTEM_UID_MAX = 999
_QUERY = (
    "busctl", "--auto-start=no", "get-property", "org.freedesktop.login1",
    "/org/freedesktop/login1", "org.freedesktop.login1.Manager", "RemoveIPC",
)  # fmt: skip
_TIMEOUT_SECONDS = 2


def logout_warning() -> str:
    """Return a warning if logind says that it will remove this user's shared memory."""
    if not os.path.isdir(_SYSTEMD_FOLDER) or system.user_id() <= _SYSTEM_UID_MAX:
        return ""
    if os.path.exists(os.path.join(_LINGER_FOLDER, system.user_name())):
        return ""
    try:
        answer = subprocess.run(_QUERY, capture_output=True, timeout=_TIMEOUT_SECONDS, check=False)
    except OSError, subprocess.TimeoutExpired:
        return ""
    if answer.stdout.split() != [b"b", b"true"]:
        return ""
    return (
        "warning: when you log out, systemd deletes your shared memory, which can crash a running "
        "job. To prevent that, run `loginctl enable-linger` once."
    )

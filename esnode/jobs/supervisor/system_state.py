"""Asks systemd whether the machine is shutting down."""

import os

_HAS_SYSTEMD = os.path.isdir("/run/systemd/system")  # see sd_booted(3)
if _HAS_SYSTEMD:  # every running job has a supervisor, which must stay small
    import subprocess

_ANSWER_SECONDS = 2.0


def is_system_stopping() -> bool:
    """Return whether systemd is shutting the machine down; False if it does not say so. Blocks."""
    if not _HAS_SYSTEMD:
        return False
    try:
        done = subprocess.run(
            ["systemctl", "is-system-running"],
            env={"PATH": "/usr/bin:/bin:/run/current-system/sw/bin"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_ANSWER_SECONDS,
            check=False,
        )
    except OSError, subprocess.TimeoutExpired:
        return False
    return done.stdout.strip() == b"stopping"

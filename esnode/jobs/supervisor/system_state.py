"""Asks systemd whether the machine is shutting down."""

import os

_ANSWER_SECONDS = 2.0


def is_system_stopping() -> bool:
    """Return whether systemd is shutting the machine down; False if it does not say so. Blocks."""
    if not os.path.isdir("/run/systemd/system"):  # see sd_booted(3)
        return False
    import subprocess  # imported late: every running job has a supervisor, which must stay small

    try:
        done = subprocess.run(
            ["systemctl", "is-system-running"],
            env={"PATH": "/usr/bin:/bin:/run/current-system/sw/bin"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_ANSWER_SECONDS,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired):
        return False
    return done.stdout.strip() == b"stopping"

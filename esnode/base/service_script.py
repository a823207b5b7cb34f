"""Finds the script that changes the systemd service, for messages that suggest it."""

import os
import shlex
import sys
from pathlib import Path

_SERVICE_SCRIPTS = (Path(sys.prefix, "share/esnode/service.sh"), Path("/usr/lib/esnode/service.sh"))
"""Where the wheel and the packages install the script."""


def allow_jobs_command() -> str | None:
    """Return the command that lets the service run every user's jobs; None without the script."""
    for script in _SERVICE_SCRIPTS:
        if os.path.exists(script):
            return f"sudo {shlex.quote(str(script))} allow-jobs"
    return None

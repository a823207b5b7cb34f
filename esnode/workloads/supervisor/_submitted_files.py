"""Finds the scripts and configuration files that have changed since the job's submission.

The comparison is made at every start, between fork and exec. There it has the rights of the job's
user, and a hung file system cannot block the supervisor or the agent.
"""

import contextlib
import json
import os
import stat
import zlib
from collections.abc import Mapping

CHANGED_FILE = "changed-files.json"
"""In the job's directory: the paths that differed at the last start."""
FILE_BYTES_MAX = 4 * 1024**2


def checksum(path: str) -> str | None:
    """Return None for a file that is unreadable, too large or not regular.

    A CRC is enough to notice an edit, and spares each supervisor the memory of OpenSSL.
    """
    try:
        status = os.stat(path)
        if not stat.S_ISREG(status.st_mode) or status.st_size > FILE_BYTES_MAX:
            return None
        with open(path, "rb") as file:
            return f"{zlib.crc32(file.read(FILE_BYTES_MAX)):08x}"
    except (OSError, ValueError):
        return None


def report_changes(submitted: Mapping[str, str], record: int | None) -> None:
    """Name the changed files in the record, and on standard error, which is the job's log."""
    present = {path: checksum(path) for path in submitted}
    changed = [path for path in submitted if present[path] != submitted[path]]
    for path in changed:
        result = "the job gets the present version" if present[path] else "it cannot be read now"
        line = f"esnode: warning: {path!r} has changed since the submission; {result}\n"
        with contextlib.suppress(OSError):
            os.write(2, line.encode())
    if record is not None:
        with contextlib.suppress(OSError):
            os.write(record, json.dumps(changed).encode())

"""The names and format versions that the hook shares with its callers."""

from __future__ import annotations

import hashlib
import re

from .environment import STATE_FOLDER as STATE_FOLDER

STATUS_SCHEMA = "esnode.hook_status/1"
REQUEST_SCHEMA = "esnode.hook_request/1"
STEPS_SCHEMA = "esnode.hook_steps/1"
RESUME_SCHEMA = "esnode.hook_resume/2"
FAILURE_SCHEMA = "esnode.hook_failure/1"
NOTES_SCHEMA = "esnode.hook_notes/1"

STATUS_FILE = "status.json"
BEGAN_FILE = "began.json"
RECORD_FILE = "resume.json"
LIGHTNING_FILE = "last.ckpt"
REPORT_SUFFIX = ".report"
KILLED_SUFFIX = ".killed"
"""Of a dead process's report that the agent has set aside before a request."""
WARNINGS_MAX = 6
TEXT_CHARACTERS_MAX = 300

PLAIN_LOOP = "plain loop"
"""In the place of a framework's name."""

EXACT = "exact"
APPROXIMATE = "approximate"
STARTS_OVER = "starts_over"
VERDICTS = (EXACT, APPROXIMATE, STARTS_OVER)
"""How a training continues after a stop, from best to worst."""

EXIT_CODE = 143
"""The exit code after a requested save: that of a process that SIGTERM ended."""

_PLAIN_JOB_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,99}")


def job_folder_name(job_id: str) -> str:
    """Return a file name that no other job id has."""
    if _PLAIN_JOB_ID.fullmatch(job_id):
        return job_id
    return "_" + hashlib.sha256(job_id.encode(errors="backslashreplace")).hexdigest()[:32]


def steps_address(pid: int) -> bytes:
    """Return the abstract Unix socket on which a process reports its steps."""
    return b"\0esnode-steps-%d" % pid

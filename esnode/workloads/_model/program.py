"""Where a job's program is looked for. `job submit` needs these without the scheduler's code."""

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
NO_PROGRAM = "the job's program is not installed, or not on the job's PATH"
"""Shown in public job lists, so it must not quote the command."""

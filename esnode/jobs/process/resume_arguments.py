"""The agent's side of `checkpoint.resume_args`, which the supervisor adds at each start.

These arguments, such as `--resume ckpt/last.pt`, make a program load its own checkpoint.
"""

import shlex
from pathlib import Path

from esnode.jobs.model.job import Job
from esnode.jobs.process.start_records import read_start_record
from esnode.jobs.supervisor.launch_file import ResumeSettings
from esnode.jobs.supervisor.resume import ADDED_FILE


def resume_launch(job: Job) -> ResumeSettings | None:
    """Return the launch file's key `resume`; None for a job without resume arguments."""
    assert job.spec is not None
    if not job.spec.resume_arguments:
        return None
    return {
        "words": shlex.split(job.spec.resume_arguments),
        "folder": job.spec.checkpoint_path,
        "since_unix_seconds": job.first_submitted_unix_seconds or 0.0,
        "has_started": job.history.attempts > 1,
    }


def added_arguments(folder: Path) -> str | None:
    """Return the arguments that the job's last start has got, quoted; None if unknown. Blocks."""
    added = read_start_record(folder / ADDED_FILE)
    return None if added is None else shlex.join(added)

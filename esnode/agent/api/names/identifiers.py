"""Tells the IDs that a system has assigned from the names that users have chosen."""

import re

_GENERATED = re.compile(r"[0-7][0-9a-hjkmnp-tv-z]{25}|(GPU|MIG)-[0-9a-f/-]{16,}", re.ASCII)
_SLURM_ID = re.compile(r"[0-9]+([_+.][0-9]+)*")


def is_generated_id(text: str) -> bool:
    """Whether a field that can also hold a name has the ID of an esnode job, or a GPU's UUID."""
    return _GENERATED.fullmatch(text) is not None


def is_job_identifier(text: str, manager: str | None) -> bool:
    """Whether a job's ID field holds no name. `manager` is the job's kind, if the document has one.

    A document without a kind lists only esnode's jobs, Slurm's and pods, whose IDs have a slash.
    """
    is_slurm_id = manager in (None, "slurm") and _SLURM_ID.fullmatch(text) is not None
    return is_slurm_id or (manager in (None, "esnode") and is_generated_id(text))

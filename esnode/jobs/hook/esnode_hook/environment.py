"""The environment variables that load and configure the training hook.

The hook is a package that esnode puts on a job's `PYTHONPATH`. Inside the user's Python process, it
counts training steps, saves a checkpoint when a request file asks for one, and resumes from that
checkpoint in the job's next *attempt* (its next start).
"""

from __future__ import annotations

import os

STATE_FOLDER = ".esnode"
"""Holds one folder per job; see `state_folder`."""

CHECKPOINT_FOLDER = "ESNODE_JOB_HOOK_CHECKPOINT"
JOB_ID = "ESNODE_JOB_HOOK_ID"
ATTEMPT = "ESNODE_JOB_HOOK_ATTEMPT"
REQUEST_FILE = "ESNODE_JOB_HOOK_REQUEST"
REPORT_FOLDER = "ESNODE_JOB_HOOK_REPORTS"
RESUME_ARGUMENTS = "ESNODE_JOB_HOOK_RESUME_ARGUMENTS"
"""The arguments that the agent has added to the command, as a JSON list."""
SETS_HASH_SEED = "ESNODE_JOB_HOOK_SETS_HASH_SEED"
"""1 if esnode has set `HASH_SEED` for the whole job. The hook records that for the next attempt."""
IN_PROCESS = "in_process"
"""Says that a Python takes the job's seed by itself."""
HASH_SEED = "PYTHONHASHSEED"
AVOIDS_LINKS = "ESNODE_JOB_HOOK_AVOIDS_LINKS"
"""Set if a migration copies the job's files: it refuses a file with a hard link elsewhere."""

# Set by `esnode instrument` only.
RUN = "ESNODE_JOB_HOOK_RUN"
"""Identifies the attempt where attempt numbers can repeat."""
LAUNCHER_FOLDER = "ESNODE_JOB_HOOK_LAUNCHER"
SHIELD = "ESNODE_JOB_HOOK_SHIELD"
"""Set if the scheduler signals every process of the job."""
NO_HANDLER_MARKS = {15: 58, 10: 59}
"""For SIGTERM and SIGUSR1: an unused real-time signal, which a Python with the shield catches while
its program has no handler of its own. Importing `signal` here would slow every Python's start."""


def hook_environment(
    *,
    hook_folder: os.PathLike[str] | str,
    checkpoint_folder: str | None,
    job_id: str,
    attempt: int | None,
    request_file: str | None,
    python_path: str | None,
    report_folder: str | None = None,
    hash_seed: str | None = None,
    sets_hash_seed: bool = False,
    avoids_links: bool = False,
) -> dict[str, str]:
    """Return the variables to add to a job's environment.

    Paths must be absolute, because the job may change its directory. `python_path` is the job's
    own `PYTHONPATH`, and `hash_seed` its own `PYTHONHASHSEED`. `attempt` must differ between the
    attempts of a job, on all nodes. Without a checkpoint folder the hook only counts steps.
    `sets_hash_seed` is the result of `hash_seed.should_set_hash_seed`.
    """
    search_path = [os.fspath(hook_folder)]
    if python_path:
        search_path.append(python_path)
    # An empty value replaces an inherited one.
    variables = {
        "PYTHONPATH": os.pathsep.join(search_path),
        CHECKPOINT_FOLDER: checkpoint_folder or "",
        JOB_ID: job_id,
        ATTEMPT: "" if attempt is None else str(attempt),
        REQUEST_FILE: request_file or "",
        REPORT_FOLDER: report_folder or "",
        AVOIDS_LINKS: "1" if avoids_links else "",
    }
    if checkpoint_folder:
        variables[SETS_HASH_SEED] = "1" if sets_hash_seed else IN_PROCESS
    if checkpoint_folder and sets_hash_seed:
        variables[HASH_SEED] = hash_seed or job_hash_seed(job_id)
    return variables


def job_hash_seed(job_id: str) -> str:
    """Return the hash seed that all attempts of a job share."""
    import zlib  # not at the top: every Python of the job imports this module

    return str(zlib.crc32(job_id.encode(errors="backslashreplace")))

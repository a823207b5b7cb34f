"""Derives a job's identity from its scheduler's environment variables.

`esnode instrument` resumes training when Slurm or Kubernetes restarts a job. It finds the job's
checkpoints by an ID, which must therefore be the same in every *attempt* (start of the job).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping

KUBERNETES_UID = "ESNODE_JOB_UID"


class UsageError(Exception):
    """The command cannot start. The text says what to change."""


class JobIdentity(NamedTuple):
    """A job, and its attempt as far as the scheduler tells."""

    job_id: str
    """The same in every attempt of a job, and different for a new job."""
    attempt: int | None = None
    run: str | None = None
    """Identifies this attempt of this job; None if the scheduler does not count attempts."""


def job_identity(option: str | None, variables: Mapping[str, str]) -> JobIdentity:
    """Return the identity that `--job-id` or the scheduler gives.

    Raises:
        UsageError: neither gives one.
    """
    if option is not None and not option.strip():
        raise UsageError("--job-id is empty. Pass a name that is the same in every attempt.")
    if variables.get("SLURM_JOB_ID"):
        identity = _slurm_identity(variables)
        return identity._replace(job_id=option or identity.job_id)
    if option is not None:
        return JobIdentity(option)
    if variables.get(KUBERNETES_UID):
        parts = ["kubernetes", variables[KUBERNETES_UID], variables.get("JOB_COMPLETION_INDEX")]
        return JobIdentity("-".join(filter(None, parts)))
    if variables.get("KUBERNETES_SERVICE_HOST"):
        raise UsageError(
            f"This pod does not know its Job. Set the variable {KUBERNETES_UID} from the field "
            "metadata.labels['batch.kubernetes.io/controller-uid'], or pass --job-id NAME."
        )
    raise UsageError(
        "No Slurm or Kubernetes job was found. Pass --job-id NAME: "
        "the same name to resume, and a new name to start over."
    )


def _slurm_identity(variables: Mapping[str, str]) -> JobIdentity:
    job = variables["SLURM_JOB_ID"]
    if variables.get("SLURM_ARRAY_JOB_ID") and variables.get("SLURM_ARRAY_TASK_ID"):
        job = f"{variables['SLURM_ARRAY_JOB_ID']}_{variables['SLURM_ARRAY_TASK_ID']}"
    job_id = "-".join(filter(None, ["slurm", variables.get("SLURM_CLUSTER_NAME"), job]))
    restarts = variables.get("SLURM_RESTART_COUNT", "")
    attempt = 1 + (int(restarts) if restarts.isdecimal() else 0)
    return JobIdentity(job_id, attempt, run=f"{job_id}-{attempt}")

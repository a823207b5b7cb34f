"""Tests how esnode's training hook recognizes a restarted job under Slurm or Kubernetes.

The hook is the code that saves and resumes a training process.
"""

import pytest

from esnode.jobs.hook.esnode_hook.job_identity import UsageError, job_identity

SLURM = {"SLURM_JOB_ID": "12", "SLURM_CLUSTER_NAME": "lab"}
ARRAY = {"SLURM_ARRAY_JOB_ID": "10", "SLURM_ARRAY_TASK_ID": "2"}


@pytest.mark.parametrize(
    ("option", "variables", "job_id", "attempt"),
    [
        (None, SLURM, "slurm-lab-12", 1),
        (None, SLURM | {"SLURM_RESTART_COUNT": "2"}, "slurm-lab-12", 3),
        (None, SLURM | ARRAY, "slurm-lab-10_2", 1),
        ("run1", SLURM, "run1", 1),
        (None, {"ESNODE_JOB_UID": "u"}, "kubernetes-u", None),
        (None, {"ESNODE_JOB_UID": "u", "JOB_COMPLETION_INDEX": "0"}, "kubernetes-u-0", None),
        ("run1", {"ESNODE_JOB_UID": "u"}, "run1", None),
    ],
)
def test_identity_comes_from_the_option_or_the_scheduler(option, variables, job_id, attempt):
    assert job_identity(option, variables)[:2] == (job_id, attempt)


def test_two_submissions_with_one_name_are_different_runs():
    assert job_identity("a", SLURM).run != job_identity("a", SLURM | {"SLURM_JOB_ID": "13"}).run


@pytest.mark.parametrize(
    ("option", "variables", "message"),
    [
        (None, {}, "Pass --job-id NAME"),
        (" ", SLURM, "--job-id is empty"),
        (None, {"KUBERNETES_SERVICE_HOST": "host"}, "Set the variable ESNODE_JOB_UID"),
    ],
)
def test_missing_identity_says_what_to_pass(option, variables, message):
    with pytest.raises(UsageError, match=message):
        job_identity(option, variables)

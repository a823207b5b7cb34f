"""If a job runs as the same user as the agent, its process limit is lowered.

A fork bomb in the job then cannot stop the agent from starting processes.
"""

import os
import resource

import pytest

from esnode.jobs.supervisor import spawn

UNLIMITED = resource.RLIM_INFINITY


@pytest.mark.parametrize(
    ("agent_uid", "job_uid", "soft", "expected"),
    [
        (1000, 1000, 1000, [(900, 2000)]),
        (1000, 1000, UNLIMITED, []),
        (0, 1000, 1000, []),
        (0, 0, 1000, []),
    ],
)
def test_limit_is_lowered_only_if_the_agent_shares_it(
    monkeypatch, agent_uid, job_uid, soft, expected
):
    written = []
    monkeypatch.setattr(os, "geteuid", lambda: agent_uid)
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (soft, 2000))
    monkeypatch.setattr(resource, "setrlimit", lambda kind, limits: written.append(limits))

    spawn.leave_processes_to_the_agent({"uid": job_uid})

    assert written == expected

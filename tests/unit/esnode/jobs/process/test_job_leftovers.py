"""A job counts as dead only if the agent can prove that none of its processes is left.

The cgroups of other programs are never mistaken for the job's.
"""

import fcntl
import json

import pytest

from esnode.jobs.process.cgroups import Cgroups
from esnode.jobs.process.leftovers import JobEpochs, LeftoverProcesses, is_locked, split_group
from tests.support.builders.job_records import JOB, OTHER

NO_GROUPS = Cgroups(kind="none")
RUNS = JobEpochs(job=JOB, highest=2)


def group(parent, job=JOB, epoch=1, pids=""):
    path = parent / f"{job}-{epoch}"
    path.mkdir(parents=True)
    (path / "cgroup.procs").write_text(pids)
    return path


@pytest.mark.parametrize(
    ("name", "whose"),
    [
        pytest.param(f"{JOB}-3-0123abcd", (JOB, 3), id="a job's"),
        pytest.param(f"{JOB}-3", (JOB, 3), id="of an earlier version"),
        pytest.param(f"{JOB}-3-4567cdef", None, id="another agent's"),
        pytest.param(JOB, None, id="without an epoch"),
        pytest.param(f"{JOB}-x", None, id="a bad epoch"),
        pytest.param(f"{JOB[:-1]}-3", None, id="too short"),
        pytest.param("../system.slice-1", None, id="a path"),
        pytest.param(".probe-123", None, id="our own trial"),
    ],
)
def test_only_cgroups_named_after_a_job_are_attributed_to_it(name, whose):
    assert split_group(name, "0123abcd") == whose


def test_unreadable_cgroup_does_not_prove_a_job_dead(tmp_path):
    parent = tmp_path / "groups"
    path = group(parent)
    (path / "cgroup.procs").unlink()
    (path / "cgroup.procs").mkdir()
    remains = LeftoverProcesses(tmp_path / "jobs", Cgroups(kind="v2", parents=(parent,)))

    line = remains.why_not_dead(RUNS)

    assert line == f"cannot inspect processes: {path}/cgroup.procs: Is a directory"


def test_cleanup_skips_cgroups_that_cannot_be_listed(tmp_path):
    """The cleanup after a job skips cgroups that it cannot list, and raises no exception.

    It is the last step after the job has ended, and nothing depends on it.
    """
    parent = tmp_path / "groups"
    parent.write_text("in the way")

    LeftoverProcesses(tmp_path / "jobs", Cgroups(kind="v2", parents=(parent,))).clean(RUNS)


def test_empty_cgroups_prove_a_job_dead_and_are_removed(tmp_path):
    parent = tmp_path / "groups"
    for epoch in (1, 2, 3):
        group(parent, epoch=epoch)
        # Unlike a real cgroup's files, this would block rmdir.
        (parent / f"{JOB}-{epoch}" / "cgroup.procs").unlink()
    group(parent, OTHER)
    remains = LeftoverProcesses(tmp_path / "jobs", Cgroups(kind="v2", parents=(parent,)))

    assert remains.why_not_dead(RUNS) == ""
    remains.clean(RUNS)

    assert sorted(one.name for one in parent.iterdir()) == [f"{JOB}-3", f"{OTHER}-1"]


@pytest.mark.parametrize(
    ("state", "line"),
    [
        pytest.param(None, "its supervisor still runs", id="that has kept nothing yet"),
        pytest.param("torn", "its supervisor still runs", id="whose state cannot be read"),
        pytest.param({"epoch": 2}, "its supervisor still runs", id="of these runs"),
        pytest.param({"epoch": 3}, "", id="of a later run"),
    ],
)
def test_live_supervisor_prevents_proving_a_job_dead(tmp_path, state, line):
    folder = tmp_path / JOB
    folder.mkdir()
    if isinstance(state, dict):
        one = {"pid": 1, "start_ticks": 0, "boot_id": "b"}
        document = {"phase": "running", "supervisor": one, "main": None, "restarts": 0}
        document |= {"schema": "esnode.job_state/1", "exit": None, "is_proved_empty": False}
        (folder / "state.json").write_text(json.dumps(document | state))
    elif state:
        (folder / "state.json").write_text(state)

    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert LeftoverProcesses(tmp_path, NO_GROUPS).why_not_dead(RUNS) == line

    assert LeftoverProcesses(tmp_path, NO_GROUPS).why_not_dead(RUNS) == ""


def test_cgroups_of_another_agent_are_left_alone(tmp_path):
    parent = tmp_path / "groups"
    group(parent, OTHER)

    lines = LeftoverProcesses(tmp_path / "jobs", Cgroups(kind="v2", parents=(parent,))).sweep({})

    assert lines == ()
    assert (parent / f"{OTHER}-1").is_dir()


def test_missing_lock_file_is_not_locked(tmp_path):
    assert not is_locked(tmp_path / "nothing" / "lock")

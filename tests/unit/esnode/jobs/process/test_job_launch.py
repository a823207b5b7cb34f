"""The agent and a job's supervisor talk through two files, which must work across versions.

A supervisor is the small process that starts and watches one job. One file says how to run the job,
and the other holds the job's state.
"""

import json
from dataclasses import replace
from math import inf

import pytest

from esnode.jobs.process.adapters import JobAllocation, StartRefused
from esnode.jobs.process.gpu_environment import visible_devices
from esnode.jobs.process.launch import (
    ProcessIdentity,
    StateUnreadable,
    launch_document,
    read_state,
)
from esnode.jobs.supervisor.launch_file import LAUNCH_SCHEMA
from tests.support.builders.job_records import JOB
from tests.support.builders.running_jobs import JOB_HERE, SPEC

GIVEN = JobAllocation(gpus=("GPU-a", "GPU-b"), cpus=(0, 1), boot_id="b1")
STATE = {
    "schema": "esnode.job_state/1",
    "job": JOB,
    "epoch": 2,
    "attempt": 3,
    "phase": "ended",
    "supervisor": {"pid": 10, "start_ticks": 100, "boot_id": "b1"},
    "main": {"pid": 11, "start_ticks": 101},
    "restarts": 1,
    "exit": {"code": 3, "signal": None, "reason": "exited"},
    "output_bytes_total": 5,
    "output_lost_bytes_total": 0,
    "is_proved_empty": True,
    "trouble": "",
}


def report(folder, **spec):
    job = replace(JOB_HERE, spec=replace(SPEC, **spec))
    return launch_document(job, GIVEN, folder, "/home/alice", ("v2", ("/groups/a",)))


def test_launch_document_is_complete_plain_json(tmp_path):
    document = report(tmp_path)

    assert json.loads(json.dumps(document)) == document
    assert document["schema"] == LAUNCH_SCHEMA
    assert (document["job"], document["epoch"], document["attempt"]) == (JOB, 2, 3)
    assert document["argv"] == ["python", "train.py"]
    assert document["gpus"] == ["GPU-a", "GPU-b"]
    assert (document["uid"], document["gid"], document["groups"]) == (1000, 100, [100, 44])
    assert document["cgroup"] == {"kind": "v2", "paths": ["/groups/a"]}
    assert document["workdir"] == str(tmp_path / "work")


def test_job_environment_cannot_override_job_id_or_visible_gpus(tmp_path):
    forged = (("ESNODE_JOB_ID", "x"), ("ESNODE_JOB_EPOCH", "9"), ("CUDA_VISIBLE_DEVICES", "0"))

    environment = report(tmp_path, environment=forged)["environment"]

    assert environment["ESNODE_JOB_ID"] == JOB
    assert environment["ESNODE_JOB_EPOCH"] == "2"
    assert environment["CUDA_VISIBLE_DEVICES"] == "GPU-a,GPU-b"


@pytest.mark.parametrize(
    ("gpus", "shown"),
    [
        pytest.param((), {"CUDA_VISIBLE_DEVICES": ""}, id="none"),
        pytest.param(
            ("GPU-e0880c05003c324d",), {"ROCR_VISIBLE_DEVICES": "GPU-e0880c05003c324d"}, id="amd"
        ),
        pytest.param(
            ("GPU-e0880c05003c324d", "GPU-5f3c2b1a-0d4e"),
            {
                "ROCR_VISIBLE_DEVICES": "GPU-e0880c05003c324d",
                "CUDA_VISIBLE_DEVICES": "GPU-5f3c2b1a-0d4e",
            },
            id="both",
        ),
        pytest.param(("PCI-0000:10:00.0",), {}, id="one-without-an-id"),
    ],
)
def test_visible_devices_are_set_per_vendor(gpus, shown):
    assert visible_devices(gpus) == shown


def test_a_workdir_that_is_not_absolute_is_refused(tmp_path):
    with pytest.raises(StartRefused, match="workdir: 'here' is not an absolute path"):
        report(tmp_path, workdir="here")


def test_supervisor_state_round_trips(tmp_path):
    (tmp_path / "state.json").write_text(json.dumps(STATE))

    state = read_state(tmp_path)

    assert state is not None
    assert (state.epoch, state.attempt, state.phase) == (2, 3, "ended")
    assert state.supervisor == ProcessIdentity(pid=10, start_ticks=100, boot_id="b1")
    assert state.main == ProcessIdentity(pid=11, start_ticks=101, boot_id="b1")
    assert (state.exit_code, state.exit_signal, state.exit_reason) == (3, None, "exited")


def test_older_supervisor_state_is_read_with_defaults(tmp_path):
    earlier = {key: value for key, value in STATE.items() if key not in ("attempt", "trouble")}
    (tmp_path / "state.json").write_text(json.dumps(earlier))

    state = read_state(tmp_path)

    assert state is not None
    assert (state.attempt, state.error) == (None, "")


def test_missing_state_file_returns_none(tmp_path):
    assert read_state(tmp_path) is None


@pytest.mark.parametrize(
    ("content", "words"),
    [
        pytest.param(b"", "is corrupt", id="empty"),
        pytest.param(json.dumps(STATE).encode()[:80], "is corrupt", id="torn"),
        pytest.param(b"\xff\xfe", "is corrupt", id="no text"),
        pytest.param(b"[]", "is corrupt", id="a list"),
        pytest.param(json.dumps(STATE | {"main": 7}).encode(), "is corrupt", id="a wrong field"),
        pytest.param(
            json.dumps(STATE | {"exit": [1]}).encode(), "is corrupt", id="an end as a list"
        ),
        pytest.param(json.dumps(STATE | {"epoch": inf}).encode(), "is corrupt", id="infinite"),
        pytest.param(b"[" * 100_000, "is corrupt", id="nested"),
        pytest.param(b'{"schema": "esnode.job_state/2"}', "later version", id="later"),
        pytest.param(b'{"schema": "esnode.job_launch/1"}', "not a job state file", id="alien"),
    ],
)
def test_invalid_state_file_gives_one_line_error(tmp_path, content, words):
    path = tmp_path / "state.json"
    path.write_bytes(content)

    with pytest.raises(StateUnreadable, match=words) as raised:
        read_state(tmp_path)

    assert str(raised.value).startswith(f"{path}: ")
    assert "\n" not in str(raised.value)

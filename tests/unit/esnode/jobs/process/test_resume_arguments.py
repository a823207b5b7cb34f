"""`checkpoint.resume_args` are command-line arguments that make a job resume from its checkpoint.

They are added only once the job has saved one.
"""

import os
import shlex

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.spec_parser import SpecRefused, spec_of
from esnode.jobs.model.state import job_of, state_of
from esnode.jobs.process.resume_arguments import resume_launch
from esnode.jobs.supervisor.resume import add_arguments
from esnode.model.job_states import Phase
from tests.support.builders.job_records import JOB

SUBMITTED = 1_000_000.0


def job_with(arguments, command=("train",), attempt=2, kind="app"):
    checkpoint = {"class": kind, "path": "out", "resume_args": arguments}
    spec = spec_of({"name": "a", "command": list(command), "checkpoint": checkpoint})
    return Job(
        id=JOB,
        epoch=1,
        phase=Phase.RUNNING,
        spec=spec,
        attempt=attempt,
        owner=Owner(uid=os.geteuid(), gid=os.getegid()),
        submitted_unix_seconds=SUBMITTED,
    )


def resume_arguments(job, workdir):
    launch = {"resume": resume_launch(job), "workdir": str(workdir), "argv": [], "environment": {}}
    add_arguments(launch, None)
    return launch["argv"]


@pytest.mark.parametrize(
    ("files", "added"),
    [
        ({}, ""),
        ({"step_9/model": 5, "step_10/model": 5, "step_final/model": 5}, "step_10"),
        ({"step_007": 5}, "step_007"),
        ({"step_9/model": 5, "step_9/optimizer": 0, "step_10/model": 5}, "step_9"),
        ({"step_9": 500, "step_10": 400}, "step_9"),
        ({"step_9/model": 5, "step_10/config.json": 5}, "step_9"),
    ],
    ids=["none", "numeric-order", "zeros", "missing-file", "cut-short", "only-settings"],
)
def test_placeholder_names_the_newest_complete_checkpoint(tmp_path, files, added):
    for name, size in files.items():
        (tmp_path / "out" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "out" / name).write_bytes(b"x" * size)

    words = resume_arguments(job_with("--resume=out/step_{latest}"), tmp_path)

    assert words == ([f"--resume=out/{added}"] if added else [])


@pytest.mark.parametrize(
    ("arguments", "file", "age", "attempt", "is_added"),
    [
        ("--init_from=resume", "ckpt.pt", 60, 2, True),
        ("--init_from=resume", "ckpt.pt", 60, 1, False),
        ("--init_from=resume", "ckpt.pt", -60, 2, False),
        ("--init_from=resume", "args.yaml", 60, 2, False),
        ("--init_from=resume", "ckpt.pt.tmp", 60, 2, False),
        ("--init_from=resume", ".esnode/job/status", 60, 2, False),
        ("--resume out/last.pth.tar", "last.pth.tar", 60, 2, True),
        ("--resume out/last.pth.tar", "recovery.pth.tar", 60, 2, False),
        ("--resume=out/state.json", "state.json", 60, 2, True),
        ("--resume out/last --config other/a.yaml", "last/model.bin", 60, 2, True),
    ],
)
def test_arguments_wait_for_a_checkpoint(tmp_path, capfd, arguments, file, age, attempt, is_added):
    path = tmp_path / "out" / file
    path.parent.mkdir(parents=True)
    path.touch()
    os.utime(path, (SUBMITTED + age, SUBMITTED + age))

    added = resume_arguments(job_with(arguments, attempt=attempt), tmp_path)

    assert added == (arguments.split() if is_added else [])
    is_logged = "starting without the resume arguments" in capfd.readouterr().err
    assert is_logged == (attempt > 1 and not is_added)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"arguments": "'open"}, "cannot be split"),
        ({"arguments": " "}, "1 to"),
        ({"kind": "none"}, "requires checkpoint.class: app"),
        ({"command": ("bash", "-ec", "python train.py")}, "would not pass them on"),
        ({"command": ("sh", "-c", 'python train.py "$@"')}, "would not pass them on"),
    ],
)
def test_arguments_that_could_not_work_are_refused(changes, message):
    with pytest.raises(SpecRefused, match=message):
        job_with(**{"arguments": "--resume", **changes})


def test_shell_that_passes_arguments_on_is_accepted():
    assert job_with(
        "--resume", ("bash", "-c", 'python train.py "$@"', "bash")
    ).spec.resume_arguments


@given(st.lists(st.text(st.characters(codec="utf-8", min_codepoint=1)), min_size=1, max_size=4))
def test_arguments_survive_the_journal(words):
    stored = state_of(job_with(words))

    assert shlex.split(job_of(stored).spec.resume_arguments) == words

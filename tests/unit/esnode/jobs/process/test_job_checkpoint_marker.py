"""A job signals a finished checkpoint through a marker file, which the agent never changes."""

import os
from dataclasses import replace
from pathlib import Path

from esnode.jobs.model.job import Job
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.process.local import LocalProcesses
from esnode.model.job_states import Phase
from tests.support.builders.job_records import JOB


def job_that_names(path: Path) -> Job:
    spec = spec_of(
        {
            "name": "work",
            "command": ["true"],
            "checkpoint": {"class": "app", "ready": str(path)},
        }
    )
    return Job(id=JOB, epoch=1, phase=Phase.RUNNING, spec=spec, attempt=1)


def test_existing_marker_file_is_neither_removed_nor_counted_as_new(
    tmp_path: Path,
) -> None:
    file = tmp_path / "somebody-else-s"
    file.write_text("precious")
    adapter, job = LocalProcesses(tmp_path / "jobs"), job_that_names(file)
    adapter.checkpoint(job)

    assert file.read_text() == "precious"
    assert not adapter.is_saved(job)

    os.utime(file, ns=(1, 1))
    assert adapter.is_saved(job)
    assert adapter.is_saved(replace(job, epoch=2))


def test_last_checkpoint_time_is_seen_without_a_request(tmp_path: Path) -> None:
    file = tmp_path / "ready"
    adapter = LocalProcesses(tmp_path / "jobs")
    job = replace(job_that_names(file), started_unix_seconds=1000.0)
    assert adapter.saved_at_unix_seconds(job) is None

    file.write_text("")
    os.utime(file, (1060.0, 1060.0))
    assert adapter.saved_at_unix_seconds(job) == 1060.0
    assert adapter.saved_at_unix_seconds(replace(job, started_unix_seconds=1100.0)) is None

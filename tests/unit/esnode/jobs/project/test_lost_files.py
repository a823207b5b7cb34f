"""A migration that is not urgent is refused if the job would then lack a file."""

import json
import os
import shutil

import pytest

from esnode.jobs.model.project import Project, files_checksum
from esnode.jobs.model.stored_scripts import checksum_of, pack
from esnode.jobs.project.recording import record
from esnode.jobs.project.selection import select_files
from esnode.jobs.project.start import SubmittedFiles, has_lost_file, would_be_held
from tests.support.builders.projects import commit_all, write_files


def submit_and_delete_store(folder, *, needs_marker):
    write_files(folder, {"train.py": "import model", "model.py": ""})
    script, content = str(folder / "train.py"), b"import model"
    marker = record(str(folder), select_files(str(folder), [script], [script]), "0123abcd").marker
    shutil.rmtree(os.path.dirname(marker))
    files = {script: checksum_of(content)}
    project = Project(str(folder), marker, needs_marker, False, files_checksum(files))
    return SubmittedFiles("job", files, {script: pack(content)}, project.encode())


@pytest.mark.parametrize("needs_marker", [False, True])
def test_a_missing_store_is_a_loss_only_for_a_job_that_needs_its_marker(tmp_path, needs_marker):
    """With `--node` or a private directory, a job may run in a copy of its project."""
    submitted = submit_and_delete_store(tmp_path, needs_marker=needs_marker)

    assert has_lost_file(submitted) == needs_marker


def test_a_job_without_its_store_still_needs_its_script(tmp_path):
    submitted = submit_and_delete_store(tmp_path, needs_marker=False)
    (tmp_path / "train.py").unlink()

    assert has_lost_file(submitted)


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
@pytest.mark.parametrize("is_of_0_13", [False, True])
def test_a_job_that_0_13_stored_starts_without_a_tracked_file(tmp_path, is_of_0_13):
    write_files(tmp_path, {"train.py": "", "model.py": ""})
    commit_all(tmp_path)
    script = str(tmp_path / "train.py")
    marker = record(str(tmp_path), select_files(str(tmp_path), [script], [script]), "0123abcd")[0]
    files = {script: checksum_of(b"")}
    project = Project(str(tmp_path), marker, True, False, files_checksum(files), True)
    fields = dict(list(project._asdict().items())[: 5 if is_of_0_13 else None])
    submitted = SubmittedFiles("job", files, {script: pack(b"")}, json.dumps(fields))
    assert not would_be_held(submitted)

    (tmp_path / "model.py").unlink()

    assert (has_lost_file(submitted), would_be_held(submitted)) == (True, not is_of_0_13)

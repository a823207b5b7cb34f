"""A migration that is not urgent is refused if the job would then lack a file."""

import os
import shutil

import pytest

from esnode.jobs.model.project import Project, files_checksum
from esnode.jobs.model.stored_scripts import checksum_of, pack
from esnode.jobs.project.recording import record
from esnode.jobs.project.selection import select_files
from esnode.jobs.project.start import SubmittedFiles, has_lost_file
from tests.support.builders.projects import write_files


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

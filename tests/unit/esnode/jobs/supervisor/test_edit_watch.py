"""The comparison of a job's files at its end, with real child processes."""

import json
import os
import time

import pytest

from esnode.jobs.model.stored_scripts import checksum_of
from esnode.jobs.supervisor import edit_watch
from esnode.jobs.supervisor.edit_watch import CHANGED_FILE, EditWatch
from tests.support.builders.projects import write_files

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")


@pytest.fixture
def watch(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    user = {"uid": os.geteuid(), "gid": os.getegid(), "groups": os.getgroups()}
    return EditWatch({"project": "any", "workdir": str(tmp_path), **user})


def start(watch, folder, changed=()):
    write_files(folder, {"a.py": "old", "b.py": "old", CHANGED_FILE: json.dumps(changed)})
    watch.begin()
    with open(watch.new_record(), "w", encoding="ascii") as record:
        json.dump({f"{folder}/{name}.py": checksum_of(b"old") for name in "ab"}, record)
        record.flush()
        watch.hand_over(record.fileno(), has_mounts=False)


def test_the_edits_of_every_restart_are_named_beside_those_before_the_start(watch, tmp_path):
    start(watch, tmp_path)
    (tmp_path / "a.py").write_text("new")
    watch.finish(has_run=True)
    start(watch, tmp_path, changed=["/data.json"])
    (tmp_path / "b.py").unlink()

    line = watch.finish(has_run=True)

    assert f"warning: '{tmp_path}/b.py' changed while the job ran" in line.decode()
    assert watch.note == "'a.py', 'b.py' changed while the job ran"
    changed = json.loads((tmp_path / CHANGED_FILE).read_text())
    assert changed == [f"{tmp_path}/a.py", f"{tmp_path}/b.py", "/data.json"]


def test_files_that_do_not_answer_are_unknown_and_not_unchanged(watch, tmp_path, monkeypatch):
    monkeypatch.setattr(edit_watch, "COMPARE_SECONDS", 0.1)
    monkeypatch.setattr(edit_watch, "changed_since", lambda checksums: time.sleep(600))
    start(watch, tmp_path)

    assert b"could not be compared" in watch.finish(has_run=True)
    assert "could not be compared" in watch.note
    assert not (tmp_path / CHANGED_FILE).exists()


def test_a_command_that_never_ran_gets_no_note(watch, tmp_path):
    watch.begin()
    assert watch.finish(has_run=True) == b""
    start(watch, tmp_path)
    (tmp_path / "a.py").write_text("new")

    assert (watch.finish(has_run=False), watch.note) == (b"", "")

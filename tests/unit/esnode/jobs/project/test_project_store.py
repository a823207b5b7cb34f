"""Selects, stores and prunes real folders, with the real git."""

import os
import random
import resource
import shutil
import subprocess
import zlib
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from esnode.jobs.project import pruning, recording
from esnode.jobs.project.files import FileVersion
from esnode.jobs.project.pruning import (
    UNUSED_SECONDS,
    remove_markers,
    start_pruning,
    unused_markers,
)
from esnode.jobs.project.recording import record
from esnode.jobs.project.selection import select_files
from esnode.jobs.project.store import Store, StoreDamaged, read_job_list
from tests.support.builders.projects import commit_all, write_files

needs_git = pytest.mark.skipif(not shutil.which("git"), reason="needs git")
ORIGIN = "0123abcd"
NO_FILES = b'{"format":1,"files":{}}'


def selection_in(folder, *named):
    paths = [str(folder / name) for name in named]
    return select_files(str(folder), paths[:1], paths)


def submit(folder, origin=ORIGIN):
    return record(str(folder), selection_in(folder, "train.py"), origin).marker


def store_of(marker):
    return Store(os.path.dirname(marker))


def test_outside_git_the_modules_beside_the_script_are_kept(tmp_path):
    kept = ["train.py", "util.py", "net/__init__.py", "net/deep/__init__.py", "run.yaml"]
    others = ["other.yaml", "old/train.py", ".hidden.py", "setup.py", "data.csv"]
    write_files(tmp_path, dict.fromkeys([*kept, *others], ""))

    assert set(selection_in(tmp_path, "train.py", "run.yaml").files) == set(kept)


@needs_git
def test_in_git_the_whole_repository_is_kept_from_any_of_its_folders(tmp_path):
    names = ["lib/model.py", "jobs/a/train.py", "jobs/a/secret.yaml", "jobs/a/données é.yaml"]
    write_files(tmp_path, {".gitignore": "secret.yaml", **dict.fromkeys(names, "")})
    commit_all(tmp_path)
    write_files(tmp_path, {"lib/new.py": "", "out/run1/train.py": ""})

    selection = selection_in(tmp_path / "jobs/a", "train.py", "secret.yaml")

    assert selection.store_parent == "../../.git"
    assert selection.files == {
        "train.py": True,
        "données é.yaml": True,
        "../../lib/model.py": True,
        "../../lib/new.py": False,
    }


@needs_git
def test_a_submission_from_a_git_hook_finds_its_own_repository(tmp_path, monkeypatch):
    write_files(tmp_path, {"sub/train.py": "", "config.yaml": ""})
    commit_all(tmp_path)
    monkeypatch.setenv("GIT_DIR", ".git")

    assert "../config.yaml" in selection_in(tmp_path / "sub", "train.py").files


@needs_git
def test_the_error_of_a_refused_repository_gives_the_cause(tmp_path):
    write_files(tmp_path, {"train.py": "", ".git": "gitdir: /nowhere"})

    with pytest.raises(OSError, match="git refuses the repository: not a git repository"):
        selection_in(tmp_path, "train.py")


@needs_git
def test_the_store_stays_out_of_a_later_repository(tmp_path):
    write_files(tmp_path, {"train.py": ""})
    submit(tmp_path)
    commit_all(tmp_path)

    tracked = subprocess.run(["git", "ls-files"], cwd=tmp_path, capture_output=True, check=True)

    assert tracked.stdout == b"train.py\n"


def test_each_content_is_stored_once_and_privately(tmp_path):
    write_files(tmp_path, {"train.py": "same", "copy.py": "same"})
    tmp_path.chmod(0o770)

    first, second = submit(tmp_path), submit(tmp_path)

    contents = Path(store_of(first).contents_folder)
    assert first != second
    assert contents.stat().st_mode & 0o777 == 0o770
    assert [path.stat().st_mode & 0o777 for path in contents.iterdir()] == [0o600] * 2  # and a list


def test_a_pipe_with_the_name_of_a_module_blocks_nothing(tmp_path):
    write_files(tmp_path, {"train.py": ""})
    os.mkfifo(tmp_path / "pipe.py")

    assert set(read_job_list(submit(tmp_path), "job")[0]) == {"train.py"}


@pytest.mark.parametrize("limit", ["FILES_MAX", "PROJECT_BYTES_MAX"])
def test_a_project_over_a_limit_gets_a_marker_without_files(tmp_path, monkeypatch, limit):
    write_files(tmp_path, {"train.py": "a", "model.py": "b"})
    monkeypatch.setattr(recording, limit, 1)

    made = record(str(tmp_path), selection_in(tmp_path, "train.py"), ORIGIN)

    assert (os.path.exists(made.marker), made.files) == (True, {})
    assert made.problem.startswith("it has over ")


def test_a_project_over_the_size_limit_is_refused_before_any_file_is_read(tmp_path, monkeypatch):
    write_files(tmp_path, {"train.py": "a", "model.py": "b", "util.py": "c"})
    monkeypatch.setattr(recording, "PROJECT_BYTES_MAX", 2)

    assert stored_contents(store_of(submit(tmp_path))) == [NO_FILES]


@contextmanager
def file_size_limit(size_bytes):
    """Stands for a full disk: the kernel fails each write beyond this size."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size_bytes, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def project_with_a_submission(folder):
    """Return the store and its contents. Since then, the project has got many modules."""
    write_files(folder, {"train.py": "first"})
    store = store_of(submit(folder))
    write_files(folder, {f"module{number}.py": str(number) for number in range(100)})
    return store, set(stored_contents(store))


@pytest.mark.parametrize("too_large", ["a module", "the list"])
def test_a_failed_recording_leaves_only_a_marker(tmp_path, too_large):
    store, before = project_with_a_submission(tmp_path)
    selection = selection_in(tmp_path, "train.py")
    if too_large == "a module":
        (tmp_path / "last.py").write_bytes(random.Random(1).randbytes(2000))
        selection = selection._replace(files={**selection.files, "last.py": False})

    with file_size_limit(1000):
        made = record(str(tmp_path), selection, ORIGIN)

    assert (made.files, made.problem) == ({}, "File too large")
    assert read_job_list(made.marker, "job") == ({}, False)
    assert set(stored_contents(store)) == {*before, NO_FILES}


def test_a_failed_recording_waits_for_another_one_and_spares_its_contents(tmp_path, monkeypatch):
    store, before = project_with_a_submission(tmp_path)
    other = ExitStack()
    other.enter_context(store.locked())
    kept = store.keep(FileVersion(b"in no list yet", 0), is_tracked=False)

    def finish_other(_seconds):
        store.write_list(f"{ORIGIN}-{'0' * 24}", {"train.py": kept})
        other.close()

    monkeypatch.setattr(pruning.time, "sleep", finish_other)
    with other, file_size_limit(1000):
        submit(tmp_path)

    assert b"in no list yet" in stored_contents(store)
    assert len(stored_contents(store)) == len(before) + 3  # and two lists


def test_a_link_in_the_place_of_the_store_is_refused(tmp_path):
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / f".esnode-{os.geteuid()}").symlink_to("elsewhere")

    with pytest.raises(OSError, match="is not a folder of yours"):
        Store.create(str(tmp_path))
    assert not os.listdir(tmp_path / "elsewhere")


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_list_that_another_user_has_placed_is_refused(tmp_path):
    write_files(tmp_path, {"train.py": ""})
    marker = submit(tmp_path)
    shutil.copy(marker, f"{marker}.job")
    os.chown(f"{marker}.job", 1, 1)

    with pytest.raises(OSError, match="belongs to another user"):
        read_job_list(marker, "job")


def test_a_content_that_a_power_failure_has_emptied_is_stored_again(tmp_path):
    store = Store.create(str(tmp_path))
    version = FileVersion(b"code", 0)
    digest = store.keep(version, is_tracked=False).digest
    Path(store.contents_folder, digest).write_bytes(b"")

    with pytest.raises(StoreDamaged):
        store.content(digest)
    store.keep(version, is_tracked=False)
    assert store.content(digest) == b"code"


LISTS = st.binary() | st.sampled_from(
    [
        b"[" * 100_000,
        b'{"format": 2, "files": {}}',
        b'{"format": 1, "files": {"a": 1}}',
        b'{"format": 1, "files": {"a": ["../lock", 0, true]}}',
        b'{"format": 1, "files": {"a": ["%s", 1e400, true]}}' % (b"0" * 32),
    ]
)


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(LISTS)
def test_any_other_content_is_no_list(tmp_path, content):
    store = Store.create(str(tmp_path))

    with pytest.raises(StoreDamaged):
        store.read_list(store.keep(FileVersion(content, 0), is_tracked=False).digest)


def stored_contents(store):
    return [zlib.decompress(path.read_bytes()) for path in Path(store.contents_folder).iterdir()]


def test_pruning_removes_only_what_old_markers_alone_name(tmp_path):
    markers = {}
    for name, origin in ("old", ORIGIN), ("started", ORIGIN), ("foreign", "ffffffff"):
        write_files(tmp_path, {"train.py": name, "model.py": "shared"})
        markers[name] = submit(tmp_path, origin)
        os.utime(markers[name], (0, 0))
    store = store_of(markers["old"])
    shutil.copy(markers["started"], markers["started"] + ".job")

    old = unused_markers(store, ORIGIN, UNUSED_SECONDS + 1)
    remove_markers(store, old)

    assert old == {os.path.basename(markers["old"])}
    assert {b"old", b"started", b"foreign", b"shared"} - {*stored_contents(store)} == {b"old"}
    assert not unused_markers(store, ORIGIN, UNUSED_SECONDS - 1)


def test_pruning_waits_for_a_job_that_is_starting(tmp_path, monkeypatch):
    store = Store.create(str(tmp_path))
    old = f"{ORIGIN}-{'0' * 24}"
    store.write_list(old, {})

    with ExitStack() as start:
        start.enter_context(store.locked())
        monkeypatch.setattr(pruning.time, "sleep", lambda _seconds: start.close())
        remove_markers(store, [old])

    assert old not in os.listdir(store.path)


def test_nothing_is_pruned_while_files_are_being_added(tmp_path, monkeypatch):
    store = Store.create(str(tmp_path))
    monkeypatch.setattr(pruning.time, "sleep", lambda _seconds: None)

    with store.locked():
        store.keep(FileVersion(b"in no list yet", 0), is_tracked=False)
        with pytest.raises(BlockingIOError):
            remove_markers(store, ())

    assert stored_contents(store) == [b"in no list yet"]


def test_a_store_is_pruned_at_most_daily(tmp_path):
    store = Store.create(str(tmp_path))

    assert [start_pruning(store, hours * 3600) for hours in (1, 24, 25, 26)] == [1, 0, 1, 0]

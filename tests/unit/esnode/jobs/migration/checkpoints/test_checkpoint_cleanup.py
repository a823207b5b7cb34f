"""Removing a job's directory deletes everything in it, and never follows a link out of it."""

import os
from pathlib import Path

import pytest

from esnode.jobs.migration.checkpoints.cleanup import remove_folders, remove_tree
from esnode.jobs.migration.checkpoints.errors import CheckpointRefused
from tests.support.builders.checkpoint_trees import content_of

LATER = 2.0**33


def precious(folder: Path) -> Path:
    folder.mkdir()
    (folder / "file").write_text("precious")
    return folder


def test_directory_removal_is_recursive_and_follows_no_links(tmp_path: Path) -> None:
    kept = precious(tmp_path / "kept")
    (tmp_path / "jobs/work/deeper/empty").mkdir(parents=True)
    (tmp_path / "jobs/work/deeper/file").write_text("goes")
    (tmp_path / "jobs/work/deeper/folder").symlink_to(kept)
    (tmp_path / "jobs/work/link").symlink_to(kept / "file")
    os.mkfifo(tmp_path / "jobs/work/pipe")
    (tmp_path / "jobs/other").symlink_to(kept)

    remove_tree(tmp_path / "jobs/work")
    remove_tree(tmp_path / "jobs/other")
    remove_tree(tmp_path / "jobs/missing")

    assert content_of(tmp_path) == {"jobs": None, "kept": None, "kept/file": b"precious"}


@pytest.mark.slow
def test_very_deep_directory_is_removed(tmp_path: Path) -> None:
    held = os.open(tmp_path, os.O_RDONLY)
    (tmp_path / "work").mkdir()
    at = os.open("work", os.O_RDONLY, dir_fd=held)
    for _ in range(3000):
        os.mkdir("d", dir_fd=at)
        deeper = os.open("d", os.O_RDONLY, dir_fd=at)
        os.close(at)
        at = deeper
    os.close(at)
    os.close(held)

    remove_tree(tmp_path / "work")

    assert list(tmp_path.iterdir()) == []


def test_directories_without_owner_permissions_are_removed(tmp_path: Path) -> None:
    deepest = tmp_path / "work/a/b"
    deepest.mkdir(parents=True)
    (deepest / "file").touch()
    for path in (deepest, deepest.parent, tmp_path / "work"):
        path.chmod(0o500)

    remove_tree(tmp_path / "work")

    assert list(tmp_path.iterdir()) == []


def test_interrupted_removal_is_completed_by_the_next(tmp_path: Path) -> None:
    (tmp_path / ".gone/0123/deeper").mkdir(parents=True)

    remove_tree(tmp_path / "missing")

    assert list(tmp_path.iterdir()) == []


def test_old_directories_of_forgotten_jobs_are_removed(tmp_path: Path) -> None:
    for name in ("forgotten", "known", "fresh"):
        (tmp_path / name / "work").mkdir(parents=True)
    (tmp_path / "forgotten-file").touch()
    (tmp_path / "forgotten-link").symlink_to(precious(tmp_path / "kept"))
    os.utime(tmp_path / "forgotten", (1000.0, 1000.0))
    os.utime(tmp_path / "known", (1000.0, 1000.0))

    def is_forgotten(name: str) -> bool:
        return name.startswith(("forgotten", "fresh"))

    assert remove_folders(tmp_path, is_forgotten, unchanged_since_unix_seconds=2000.0) == (
        "forgotten",
    )
    assert remove_folders(tmp_path, is_forgotten, unchanged_since_unix_seconds=LATER) == ("fresh",)

    left = {path.name for path in tmp_path.iterdir()}
    assert left == {"known", "forgotten-file", "forgotten-link", "kept"}
    assert (tmp_path / "kept/file").read_text() == "precious"


def test_unreadable_directory_gives_one_line_error(tmp_path: Path) -> None:
    with pytest.raises(CheckpointRefused, match="missing: No such file or directory"):
        remove_folders(tmp_path / "missing", bool, unchanged_since_unix_seconds=LATER)

"""Scanning and hashing of checkpoint directories."""

import contextlib
import os
import socket
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from esnode.jobs.migration.checkpoints.blocking import DiskThreadPool, DiskTimeout
from esnode.jobs.migration.checkpoints.errors import SHOWN_CHARACTERS_MAX, CheckpointRefused
from esnode.jobs.migration.checkpoints.manifest import (
    FileEntry,
    FolderEntry,
    LinkEntry,
    decode_manifest,
    digest_of,
)
from esnode.jobs.migration.checkpoints.safe_open import TreeLocation
from esnode.jobs.migration.checkpoints.tree import HashedTree, hash_tree, scan_tree
from tests.support.builders.checkpoint_trees import MIB, bytes_of, make_tree, varied_tree


async def taken(folder: Path) -> HashedTree:
    return await hash_tree(TreeLocation(base=folder), DiskThreadPool())


async def test_manifest_has_modes_links_and_hashes(tmp_path: Path) -> None:
    found = await taken(varied_tree(tmp_path / "source"))

    by_path = {entry.path: entry for entry in found.manifest.entries}
    assert by_path["logs"] == FolderEntry(path="logs", mode=0o750)
    assert by_path["latest"] == LinkEntry(path="latest", target="model/weights.bin")
    assert by_path["model/empty"] == FileEntry(
        path="model/empty", mode=0o644, size_bytes=0, hashes=b""
    )
    weights = by_path["model/weights.bin"]
    assert isinstance(weights, FileEntry)
    assert (weights.chunk_count, weights.chunk_bytes(1)) == (2, MIB)
    run = by_path["run.sh"]
    assert isinstance(run, FileEntry)
    assert run.mode == 0o755
    assert found.digest == digest_of(found.encoded)
    assert decode_manifest(found.encoded) == found.manifest


async def test_tree_digest_is_independent_of_location(tmp_path: Path) -> None:
    first = await taken(varied_tree(tmp_path / "one"))
    second = await taken(varied_tree(tmp_path / "two"))

    assert first.digest == second.digest


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda at: (at / "run.sh").write_bytes(b"#!/bin/sH\n"), id="a-byte"),
        pytest.param(lambda at: (at / "run.sh").chmod(0o744), id="a-mode"),
        pytest.param(lambda at: (at / "run.sh").rename(at / "run"), id="a-name"),
        pytest.param(lambda at: (at / "more").mkdir(), id="an-empty-folder"),
        pytest.param(lambda at: os.truncate(at / "run.sh", 9), id="a-length"),
    ],
)
async def test_any_tree_change_alters_the_digest(
    change: Callable[[Path], object], tmp_path: Path
) -> None:
    first = await taken(varied_tree(tmp_path / "one"))
    two_folder = varied_tree(tmp_path / "two")
    change(two_folder)

    assert (await taken(two_folder)).digest != first.digest


def listen(path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as listener, contextlib.chdir(path.parent):
        listener.bind(path.name)  # a socket address holds only 107 bytes


def outside(at: Path) -> None:
    (at.parent / "secret").write_bytes(b"secret")
    os.link(at.parent / "secret", at / "x")


@pytest.mark.parametrize(
    ("make", "line"),
    [
        pytest.param(
            lambda at: os.mkfifo(at / "x"), "is neither file, folder nor link", id="a-pipe"
        ),
        pytest.param(
            lambda at: listen(at / "x"), "is neither file, folder nor link", id="a-socket"
        ),
        pytest.param(lambda at: (at / "x").symlink_to("/etc/shadow"), "absolute", id="absolute"),
        pytest.param(lambda at: (at / "x").symlink_to("../secret"), "out of the", id="climbing"),
        pytest.param(
            lambda at: (at / "x").symlink_to("a/../b"), "cannot be followed safely", id="up-later"
        ),
        pytest.param(outside, "has a hard link outside the folder", id="a-hard-link-out"),
        pytest.param(lambda at: (at / "x\ny").touch(), "newline", id="a-line-end"),
        pytest.param(
            lambda at: os.close(os.open(os.fsencode(at) + b"/x\xff", os.O_CREAT | os.O_WRONLY)),
            "is not UTF-8",
            id="no-utf-8",
        ),
        pytest.param(
            lambda at: os.makedirs(at / "/".join(["d"] * 65)), "folders deep", id="too-deep"
        ),
        pytest.param(
            lambda at: os.makedirs(at / "/".join(["d" * 250] * 5)), "longer than 1024", id="long"
        ),
    ],
)
async def test_unsupported_entry_gives_one_line_error(
    make: Callable[[Path], object], line: str, tmp_path: Path
) -> None:
    folder = make_tree(tmp_path / "source", {"a": b"1"})
    make(folder)

    with pytest.raises(CheckpointRefused) as caught:
        await taken(folder)

    assert line in str(caught.value)
    assert str(folder)[: SHOWN_CHARACTERS_MAX // 2] in str(caught.value)  # long paths are elided
    assert "\n" not in str(caught.value)


async def test_hard_links_within_the_tree_become_separate_files(tmp_path: Path) -> None:
    folder = make_tree(tmp_path / "source", {"a": b"1"})
    os.link(folder / "a", folder / "b")

    found = await taken(folder)

    assert [entry.path for entry in found.manifest.entries] == ["a", "b"]


async def test_checkpoint_directory_must_not_be_a_symlink(tmp_path: Path) -> None:
    make_tree(tmp_path / "elsewhere", {"secret": b"1"})
    (tmp_path / "work").mkdir()
    (tmp_path / "work/checkpoint").symlink_to(tmp_path / "elsewhere")

    with pytest.raises(CheckpointRefused, match="work/checkpoint"):
        await hash_tree(TreeLocation(base=tmp_path / "work", within="checkpoint"), DiskThreadPool())


async def test_missing_directory_gives_one_line_error(tmp_path: Path) -> None:
    with pytest.raises(CheckpointRefused, match="nothing: No such file or directory"):
        await taken(tmp_path / "nothing")


async def test_file_that_grows_during_hashing_is_refused(tmp_path: Path) -> None:
    folder = make_tree(tmp_path / "source", {"a": bytes_of(1, 100), "b": b"2"})

    class Growing(DiskThreadPool):
        async def run(self, what, work, *, seconds=None):  # type: ignore[no-untyped-def]  # as its base
            if isinstance(work, partial) and work.func is not scan_tree:
                with (folder / "a").open("ab") as file:
                    file.write(b"more")
            return await super().run(what, work, seconds=seconds)

    with pytest.raises(CheckpointRefused, match="has changed since the checkpoint was taken"):
        await hash_tree(TreeLocation(base=folder), Growing())


async def test_hung_disk_times_out() -> None:
    read, write = os.pipe()
    threads = DiskThreadPool(seconds=0.1)

    try:
        with pytest.raises(DiskTimeout) as caught:
            await threads.run("/data", lambda: os.read(read, 1))
    finally:
        os.write(write, b"x")
    os.close(write)

    assert str(caught.value) == "/data: disk I/O timed out after 0.1 s; see the kernel's log"


async def test_hung_tree_takes_no_thread_from_other_jobs(tmp_path):
    threads, answered = DiskThreadPool(count=1, seconds=20), threading.Event()
    try:
        with pytest.raises(CheckpointRefused):
            await threads.run(TreeLocation(base=tmp_path / "nfs"), answered.wait, seconds=0.1)

        for place in (TreeLocation(base=tmp_path / "scratch"), tmp_path):
            assert await threads.run(place, lambda: True)
    finally:
        answered.set()

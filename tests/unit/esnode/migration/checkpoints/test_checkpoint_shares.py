"""Tests how checkpoints on shared storage are verified by hash, and how checkpoints
are restored.
"""

import stat
from collections.abc import Callable
from pathlib import Path

import pytest

from esnode.migration.checkpoints.blocking import DiskThreadPool
from esnode.migration.checkpoints.errors import CheckpointRefused, ManifestMismatch
from esnode.migration.checkpoints.manifest import CHUNK_BYTES, Digest, FileEntry, Manifest
from esnode.migration.checkpoints.restore import FileOwner, restore_checkpoint
from esnode.migration.checkpoints.safe_open import TreeLocation
from esnode.migration.checkpoints.shared_storage import sample, sync_checkpoint, verify_shared
from esnode.migration.checkpoints.tree import hash_tree
from tests.support.builders.checkpoint_trees import content_of, offered, varied_tree
from tests.support.harness.agents import needs_root

DIGEST = Digest(bytes(32))


async def test_shared_files_are_verified_by_reading_them(tmp_path: Path) -> None:
    threads = DiskThreadPool()
    place = TreeLocation(base=varied_tree(tmp_path / "shared"))
    await sync_checkpoint(place, threads)
    taken = await hash_tree(place, threads)

    proof = await verify_shared(place, taken.manifest, taken.digest, threads)

    assert not proof.is_sampled
    assert proof.checked_bytes == taken.manifest.content_bytes


@pytest.mark.parametrize(
    ("change", "line"),
    [
        pytest.param(
            lambda at: (at / "optimizer/part-07").write_bytes(bytes(3000)),
            "part-07: chunk 0",
            id="a",
        ),
        pytest.param(lambda at: (at / "run.sh").unlink(), "run.sh: is missing", id="missing"),
        pytest.param(lambda at: (at / "more").touch(), "more: is a file of 0 bytes", id="more"),
        pytest.param(lambda at: (at / "latest").unlink(), "latest: is missing", id="no-link"),
    ],
)
async def test_shared_file_mismatch_names_the_file(
    change: Callable[[Path], object], line: str, tmp_path: Path
) -> None:
    threads = DiskThreadPool()
    taken = await hash_tree(TreeLocation(base=varied_tree(tmp_path / "giver")), threads)
    place = TreeLocation(base=varied_tree(tmp_path / "taker"))
    change(place.base)

    with pytest.raises(ManifestMismatch) as caught:
        await verify_shared(place, taken.manifest, taken.digest, threads)

    assert line in str(caught.value)


def huge(chunk_count: int) -> Manifest:
    size_bytes = chunk_count * CHUNK_BYTES
    file = FileEntry(path="f", mode=0o600, size_bytes=size_bytes, hashes=bytes(32 * chunk_count))
    return Manifest(entries=(file,))


def test_large_checkpoint_is_sampled_by_digest() -> None:
    manifest = huge(7000)

    chosen = sample(manifest, DIGEST)

    assert len(set(chosen)) == 1024
    assert chosen == sample(manifest, DIGEST)
    assert set(chosen) != set(sample(manifest, Digest(b"1" * 32)))
    assert len(sample(huge(5000), DIGEST)) == 5000


@pytest.mark.parametrize(
    "owner", [None, pytest.param(FileOwner(user_id=12345, group_id=23456), marks=needs_root)]
)
async def test_restore_preserves_modes_and_owner(tmp_path: Path, owner: FileOwner | None) -> None:
    source = varied_tree(tmp_path / "source")
    bench = await offered(source, tmp_path / "state")
    staged = await bench.pull().run()

    await restore_checkpoint(staged, tmp_path / "work", owner, bench.threads)

    assert content_of(tmp_path / "work") == content_of(source)
    for path in (tmp_path / "work").rglob("*"):
        original = source / path.relative_to(tmp_path / "work")
        status = path.lstat()
        assert owner is None or (status.st_uid, status.st_gid) == (12345, 23456)
        if not path.is_symlink():
            assert stat.S_IMODE(status.st_mode) == stat.S_IMODE(original.stat().st_mode)


async def test_job_writes_do_not_alter_staged_files(tmp_path: Path) -> None:
    bench = await offered(varied_tree(tmp_path / "source"), tmp_path / "state")
    staged = await bench.pull().run()
    await restore_checkpoint(staged, tmp_path / "work", None, bench.threads)
    (tmp_path / "work/run.sh").write_bytes(b"changed")

    await restore_checkpoint(staged, tmp_path / "again", None, bench.threads)

    assert content_of(tmp_path / "again") == content_of(tmp_path / "source")


async def test_interrupted_restore_starts_over(tmp_path: Path) -> None:
    bench = await offered(varied_tree(tmp_path / "source"), tmp_path / "state")
    staged = await bench.pull().run()
    (tmp_path / ".work.new/model").mkdir(parents=True)
    (tmp_path / ".work.new/left").touch()

    await restore_checkpoint(staged, tmp_path / "work", None, bench.threads)

    assert content_of(tmp_path / "work") == content_of(tmp_path / "source")
    with pytest.raises(CheckpointRefused, match="work: already exists; move it away first"):
        await restore_checkpoint(staged, tmp_path / "work", None, bench.threads)


async def test_corrupt_manifest_is_rejected(tmp_path: Path) -> None:
    bench = await offered(varied_tree(tmp_path / "source"), tmp_path / "state")
    staged = await bench.pull().run()
    (staged.folder / "manifest").write_bytes(b"damaged")

    with pytest.raises(CheckpointRefused, match="is damaged; remove"):
        await restore_checkpoint(staged, tmp_path / "work", None, bench.threads)

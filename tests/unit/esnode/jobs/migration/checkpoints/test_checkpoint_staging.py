"""A downloaded checkpoint waits in a staging directory.

Tests that directory's disk quota and cleanup.
"""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from esnode.jobs.migration.checkpoints.errors import (
    CheckpointRefused,
    ManifestMismatch,
    NoDiskSpace,
)
from esnode.jobs.migration.checkpoints.manifest import (
    Digest,
    FileEntry,
    FolderEntry,
    Manifest,
    digest_of,
    encode_manifest,
)
from esnode.jobs.migration.checkpoints.staging import (
    DeclaredSize,
    StagedCheckpoint,
    StagingArea,
    StagingLimits,
)
from esnode.jobs.migration.checkpoints.writer import CheckpointWriter

GIB = 2**30
LIMITS = StagingLimits(budget_bytes=10 * GIB, free_bytes_min=5 * GIB)


def claim(number: int, content_bytes: int = GIB) -> DeclaredSize:
    digest = Digest(bytes([number]) * 32)
    return DeclaredSize(
        digest=digest, manifest_bytes=100, content_bytes=content_bytes, entries_count=1
    )


def staging(folder: Path, free_bytes: int = 100 * GIB) -> StagingArea:
    return StagingArea(folder, LIMITS, free=lambda _: free_bytes)


def test_space_reservation_survives_restart(tmp_path: Path) -> None:
    first = staging(tmp_path).claim(claim(1))
    again = staging(tmp_path)

    assert first.folder == tmp_path / "checkpoints" / f"{'01' * 32}.part"
    assert again.held() == (first,)
    assert again.claim(claim(1)) == first
    assert again.find(claim(1).digest) == first
    assert again.find(claim(2).digest) is None
    assert not first.is_whole


def test_claims_share_one_budget(tmp_path: Path) -> None:
    place = staging(tmp_path)
    place.claim(claim(1, 6 * GIB))

    with pytest.raises(NoDiskSpace) as caught:
        place.claim(claim(2, 4 * GIB))

    assert str(caught.value) == (
        "checkpoint 020202020202 needs 4294971492 bytes but the checkpoint quota has 4294963100 "
        "of 10737418240 left; wait until a checkpoint is released, or raise the quota"
    )
    assert [entry.claim for entry in place.held()] == [claim(1, 6 * GIB)]


def test_free_space_margin_accounts_for_reservations(tmp_path: Path) -> None:
    place = staging(tmp_path, free_bytes=8 * GIB)
    place.claim(claim(1, 2 * GIB))

    with pytest.raises(NoDiskSpace) as caught:
        place.claim(claim(2, GIB))

    assert "of which 5368709120 must stay free; free some disk space" in str(caught.value)


@pytest.mark.parametrize("size_bytes", [-1, 2**60])
def test_claim_of_invalid_size_is_rejected(size_bytes: int, tmp_path: Path) -> None:
    with pytest.raises(CheckpointRefused, match="; the limit is"):
        staging(tmp_path).claim(claim(1, size_bytes))


def test_only_unreferenced_checkpoints_are_collected(tmp_path: Path) -> None:
    place = staging(tmp_path)
    for number in (1, 2, 3):
        place.claim(claim(number))
    place.settle(place.claim(claim(3)))
    (place.folder / "notes of somebody").write_text("stay")
    (place.folder / f".gone-{'09' * 32}").mkdir()
    for entry in place.folder.iterdir():
        os.utime(entry, (0, 0))

    gone = place.collect([claim(1).digest])

    assert sorted(gone) == sorted(
        [
            f".gone-{'09' * 32}",
            f"{'02' * 32}.part",
            "03" * 32,
        ]
    )
    assert sorted(entry.name for entry in place.folder.iterdir()) == sorted(
        [f"{'01' * 32}.part", "notes of somebody"]
    )
    assert place.collect([claim(1).digest]) == ()


def test_removal_does_not_follow_symlinks(tmp_path: Path) -> None:
    place = staging(tmp_path)
    staged = place.claim(claim(1))
    (tmp_path / "precious").mkdir()
    (tmp_path / "precious/file").write_text("precious")
    (staged.folder / "tree").symlink_to(tmp_path / "precious")

    place.collect([])

    assert (tmp_path / "precious/file").read_text() == "precious"


def test_directory_without_a_claim_is_reset(tmp_path: Path) -> None:
    place = staging(tmp_path)
    staged = place.claim(claim(1))
    (staged.folder / "claim").unlink()
    (staged.folder / "left").touch()

    assert place.held() == ()
    assert place.claim(claim(1)) == staged
    assert [entry.name for entry in staged.folder.iterdir()] == ["claim"]


MANIFEST = Manifest(
    entries=(
        FolderEntry(path="d", mode=0o755),
        FileEntry(path="d/f", mode=0o644, size_bytes=3, hashes=bytes(32)),
    )
)


def filling(folder: Path, **other: int) -> CheckpointWriter:
    encoded = encode_manifest(MANIFEST)
    sizes = {"manifest_bytes": len(encoded), "content_bytes": 3, "entries_count": 2} | other
    staged = staging(folder).claim(DeclaredSize(digest=digest_of(encoded), **sizes))
    return CheckpointWriter(staged, MANIFEST)


@pytest.mark.parametrize("field", ["manifest_bytes", "content_bytes", "entries_count"])
def test_manifest_not_matching_its_claim_is_refused(field: str, tmp_path: Path) -> None:
    with pytest.raises(CheckpointRefused, match="as was claimed"):
        filling(tmp_path, **{field: 7}).prepare()


def test_manifest_of_another_checkpoint_is_refused(tmp_path: Path) -> None:
    staged = staging(tmp_path).claim(claim(1))

    with pytest.raises(CheckpointRefused, match="manifest digest mismatch"):
        CheckpointWriter(staged, MANIFEST).prepare()


def put_link(staged: StagedCheckpoint) -> None:
    (staged.folder / "tree/d/f").unlink()
    (staged.folder / "tree/d/f").symlink_to("/etc/hostname")


def put_folder_link(staged: StagedCheckpoint) -> None:
    (staged.folder / "tree/d/f").unlink()
    (staged.folder / "tree/d").rmdir()
    (staged.folder / "tree/d").symlink_to("/tmp")


@pytest.mark.parametrize("trick", [put_link, put_folder_link])
def test_writer_does_not_follow_links(
    trick: Callable[[StagedCheckpoint], None], tmp_path: Path
) -> None:
    tree_writer = filling(tmp_path)
    tree_writer.prepare()
    trick(tree_writer.staged)

    with pytest.raises(CheckpointRefused):
        tree_writer.prepare()


@pytest.mark.parametrize(
    ("change", "line"),
    [
        pytest.param(lambda at: (at / "more").touch(), "should be missing", id="one-too-many"),
        pytest.param(lambda at: (at / "d/f").unlink(), "is missing and should be", id="one-gone"),
        pytest.param(lambda at: (at / "d/f").write_bytes(b"12"), "of 2 bytes", id="a-length"),
    ],
)
def test_tree_differing_from_manifest_cannot_be_finished(
    change: Callable[[Path], object], line: str, tmp_path: Path
) -> None:
    tree_writer = filling(tmp_path)
    tree_writer.prepare()
    (tree_writer.staged.folder / "tree/d/f").write_bytes(b"123")
    tree_writer.finish()
    change(tree_writer.staged.folder / "tree")

    with pytest.raises(ManifestMismatch, match=line):
        tree_writer.finish()

"""Tests how checkpoints are restored."""

import stat
from pathlib import Path

import pytest

from esnode.jobs.migration.checkpoints.errors import CheckpointRefused
from esnode.jobs.migration.checkpoints.restore import FileOwner, restore_checkpoint
from tests.support.builders.checkpoint_trees import content_of, offered, varied_tree
from tests.support.harness.agent.agents import needs_root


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

"""A state file that the agent cannot read, or that has a newer format, is never overwritten or
deleted.
"""

from pathlib import Path

from esnode.base.state_file import StateFile


async def test_a_value_changed_in_place_is_saved(tmp_path):
    file = StateFile(tmp_path / "a.json", list[int])
    value = await file.load()
    value.append(1)
    assert await file.save(value)
    assert await StateFile(tmp_path / "a.json", list[int]).load() == [1]


async def test_a_newer_format_stays_in_place(tmp_path):
    path = tmp_path / "a.json"
    path.write_text('{"format_version": 2}')
    file = StateFile(path, list[int])
    assert await file.load() == []
    assert not await file.save([1])
    assert "newer esnode" in file.error
    assert path.read_text() == '{"format_version": 2}'


async def test_a_read_error_is_not_damage(tmp_path, monkeypatch):
    def fail(path):
        raise OSError(24, "Too many open files")

    path = tmp_path / "a.json"
    path.write_text('{"format_version": 1, "data": [1]}')
    file = StateFile(path, list[int])
    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_bytes", fail)
        await file.load()
    assert not await file.save([2])
    assert await StateFile(path, list[int]).load() == [1]

"""Following a job's output while its log files rotate."""

from pathlib import Path

import pytest

from esnode.jobs.process import output as output_module
from esnode.jobs.process.output import NAME, read_output


def rotate(folder: Path, text: str) -> None:
    """Rotate a job's log files as esnode does, and start a new one with this text."""
    for number in (2, 1, 0):
        path = folder / (f"{NAME}.{number}" if number else NAME)
        if path.exists():
            path.replace(folder / f"{NAME}.{number + 1}")
    (folder / NAME).write_text(text)


def test_log_rotation_loses_and_repeats_no_output(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rotate(tmp_path, "one\n")
    cursor = read_output(tmp_path).cursor
    rotate(tmp_path, "two\n")
    list_files = output_module.log_files

    def list_and_turn(folder: Path) -> list[Path]:
        found = list_files(folder)
        rotate(folder, "three\n")
        return found

    monkeypatch.setattr(output_module, "log_files", list_and_turn)
    piece = read_output(tmp_path, cursor)

    assert (piece.text, piece.has_gap) == ("two\nthree\n", False)


def test_output_rotated_away_unread_is_reported_as_a_gap(tmp_path: Path) -> None:
    rotate(tmp_path, "one\n")
    cursor = read_output(tmp_path).cursor
    (tmp_path / NAME).rename(tmp_path / "other")  # not deleted, or its inode number could be reused
    rotate(tmp_path, "three\n")

    piece = read_output(tmp_path, cursor)

    assert (piece.text, piece.has_gap) == ("three\n", True)


@pytest.mark.parametrize("cursor", ["x", "1:", f"{'9' * 5000}:1", "²:1"])
def test_invalid_cursor_reads_available_output_with_a_gap(tmp_path: Path, cursor: str) -> None:
    rotate(tmp_path, "one\n")

    piece = read_output(tmp_path, cursor)

    assert (piece.text, piece.has_gap) == ("one\n", True)


def test_long_output_is_paged_on_character_boundaries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(output_module, "PIECE_BYTES_MAX", 10)
    rotate(tmp_path, "lost " + "€" * 7)
    rotate(tmp_path, "é" * 9)

    pieces = [read_output(tmp_path, tail_bytes=39)]
    while pieces[-1].is_more:
        pieces.append(read_output(tmp_path, pieces[-1].cursor))

    assert "".join(piece.text for piece in pieces) == "€" * 7 + "é" * 9


def test_partial_utf8_character_is_held_while_the_job_runs(tmp_path: Path) -> None:
    (tmp_path / NAME).write_bytes("so €".encode()[:-1])
    first = read_output(tmp_path, is_growing=True)
    (tmp_path / NAME).write_bytes("so €".encode())

    assert (first.text, first.is_more) == ("so ", False)
    assert read_output(tmp_path, first.cursor).text == "€"


def test_partial_utf8_character_is_replaced_after_the_job_ends(tmp_path: Path) -> None:
    (tmp_path / NAME).write_bytes("so €".encode()[:-1])

    assert read_output(tmp_path).text == "so \ufffd"

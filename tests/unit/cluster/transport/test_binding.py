"""A node that takes any free port takes the same one again."""

from pathlib import Path

import pytest

from cluster.transport.binding import PORT, open_same_sockets


def bound_once(folder: Path, port: int = 0) -> int:
    sockets = open_same_sockets("127.0.0.1", port, folder)
    bound = {one.getsockname()[1] for one in sockets}
    for one in sockets:
        one.close()
    assert len(bound) == 1
    return int(bound.pop())


def test_the_port_of_the_last_life_is_taken_again(tmp_path: Path) -> None:
    assert bound_once(tmp_path) == bound_once(tmp_path)


def test_where_somebody_else_has_it_another_one_is_taken_and_kept(tmp_path: Path) -> None:
    before = open_same_sockets("127.0.0.1", 0, tmp_path)
    kept = before[0].getsockname()[1]
    other = bound_once(tmp_path)

    for one in before:
        one.close()

    assert other != kept
    assert bound_once(tmp_path) == other


def test_a_port_that_was_chosen_is_that_one(tmp_path: Path) -> None:
    chosen = bound_once(tmp_path)

    assert bound_once(tmp_path / "elsewhere", chosen) == chosen
    assert not (tmp_path / "elsewhere").exists()


@pytest.mark.parametrize("content", [b"", b"junk", b"0", b"99999", b"1234567"])
def test_what_is_no_port_is_passed_over(content: bytes, tmp_path: Path) -> None:
    (tmp_path / PORT).write_bytes(content)

    assert bound_once(tmp_path) > 0


def test_without_a_disk_any_port_does(tmp_path: Path) -> None:
    assert bound_once(tmp_path / "missing") > 0

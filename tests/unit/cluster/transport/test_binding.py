"""A node that binds any free port reuses that port after a restart."""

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


def test_previous_port_is_reused_after_restart(tmp_path: Path) -> None:
    assert bound_once(tmp_path) == bound_once(tmp_path)


def test_occupied_port_is_replaced_and_persisted(tmp_path: Path) -> None:
    before = open_same_sockets("127.0.0.1", 0, tmp_path)
    kept = before[0].getsockname()[1]
    other = bound_once(tmp_path)

    for one in before:
        one.close()

    assert other != kept
    assert bound_once(tmp_path) == other


def test_configured_port_is_used_as_given(tmp_path: Path) -> None:
    chosen = bound_once(tmp_path)

    assert bound_once(tmp_path / "elsewhere", chosen) == chosen
    assert not (tmp_path / "elsewhere").exists()


@pytest.mark.parametrize("content", [b"", b"junk", b"0", b"99999", b"1234567"])
def test_invalid_stored_port_is_ignored(content: bytes, tmp_path: Path) -> None:
    (tmp_path / PORT).write_bytes(content)

    assert bound_once(tmp_path) > 0


def test_binding_works_without_a_state_directory(tmp_path: Path) -> None:
    assert bound_once(tmp_path / "missing") > 0

"""The state folder: one agent at a time, and where to find it."""

import json
import os
from pathlib import Path

import pytest

from esnode.base.state_dir import (
    StateDirectory,
    StateInUse,
    StateUnusable,
    announced_address,
    has_agent,
)


def test_second_agent_error_names_the_pid_holding_the_directory(tmp_path: Path) -> None:
    first = StateDirectory(tmp_path)
    try:
        with pytest.raises(StateInUse) as caught:
            StateDirectory(tmp_path)
    finally:
        first.close()

    assert str(caught.value) == (
        f"another agent (pid {os.getpid()}) uses {tmp_path}; stop it, or choose a different "
        "directory with --state-dir"
    )


def test_a_folder_is_made_for_its_owner_only_and_is_free_again_after_the_end(
    tmp_path: Path,
) -> None:
    path = tmp_path / "a" / "b"

    for _ in range(2):
        StateDirectory(path).close()

    assert path.stat().st_mode & 0o777 == 0o711


def test_file_in_place_of_the_directory_gives_one_line_error(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.touch()

    with pytest.raises(StateUnusable) as caught:
        StateDirectory(path)

    assert str(caught.value) == f"{path}: File exists"


@pytest.mark.parametrize(
    ("listening", "asked"),
    [
        pytest.param("http://0.0.0.0:9100", "http://127.0.0.1:9100", id="everywhere"),
        pytest.param("http://[::]:9100", "http://[::1]:9100", id="everywhere-over-ipv6"),
        pytest.param("https://10.0.0.7:9100", "https://10.0.0.7:9100", id="one-address"),
    ],
)
def test_a_running_agent_is_found_by_its_folder(tmp_path: Path, listening: str, asked: str) -> None:
    folder = StateDirectory(tmp_path)
    folder.announce([listening], "0.1.0")

    found = announced_address(tmp_path)
    folder.close()

    assert found == asked
    assert announced_address(tmp_path) is None


def test_agent_is_detected_even_if_its_address_file_was_not_written(tmp_path: Path) -> None:
    folder = StateDirectory(tmp_path)
    is_there, found = has_agent(tmp_path), announced_address(tmp_path)
    folder.close()

    assert (is_there, found) == (True, None)
    assert not has_agent(tmp_path)
    assert not has_agent(tmp_path / "nowhere")


def test_address_of_a_killed_agent_is_ignored_despite_pid_reuse(
    tmp_path: Path,
) -> None:
    StateDirectory(tmp_path).close()
    (tmp_path / "agent.json").write_text(
        json.dumps({"pid": os.getpid(), "addresses": ["http://127.0.0.1:9100"]})
    )

    assert announced_address(tmp_path) is None


@pytest.mark.parametrize(
    "document",
    [
        pytest.param("", id="empty"),
        pytest.param("{", id="broken"),
        pytest.param("[1]", id="another-shape"),
        pytest.param(json.dumps({"pid": 1 << 22 | 1, "addresses": ["http://x"]}), id="dead"),
        pytest.param(json.dumps({"pid": 10**30, "addresses": ["http://x"]}), id="no-pid-at-all"),
        pytest.param(json.dumps({"pid": os.getpid(), "addresses": []}), id="no-address"),
    ],
)
def test_invalid_address_file_means_no_agent(tmp_path: Path, document: str) -> None:
    (tmp_path / "agent.json").write_text(document)

    assert announced_address(tmp_path) is None

"""A checkpoint download resumes after a kill, and reports a full disk."""

import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.builders.checkpoint_trees import MIB, bytes_of, content_of, make_tree
from tests.support.harness.agent.agents import needs_root, private_mounts, wait_until

pytestmark = pytest.mark.process

FAST = 2**40


def command(source: Path, state: Path, *, rate: int = FAST, free: int = 0) -> list[str]:
    program = [sys.executable, "-m", "tests.support.programs.checkpoint_receiver"]
    return [*program, str(source), str(state), str(rate), str(free)]


@pytest.mark.slow
def test_repeatedly_killed_download_resumes_to_the_same_tree(tmp_path: Path) -> None:
    files = {f"small/{number}": bytes_of(number, 900) for number in range(50)}
    source = make_tree(tmp_path / "source", files | {"big": bytes_of(99, 70 * MIB)})
    state = tmp_path / "state"
    written: list[int] = []

    for _ in range(3):
        with subprocess.Popen(
            command(source, state, rate=30 * MIB), stdout=subprocess.PIPE, text=True
        ) as destination:
            assert destination.stdout is not None
            assert destination.stdout.readline() == "begun\n"
            time.sleep(0.8)
            wait_until(
                lambda: any(state.glob("checkpoints/*/tree/big")), seconds=30, why="the file"
            )
            destination.kill()
        (part,) = (state / "checkpoints").iterdir()
        written.append((part / "tree/big").stat().st_size)
    done = subprocess.run(
        command(source, state), capture_output=True, text=True, timeout=60, check=True
    )

    _, end, carried = done.stdout.splitlines()
    (whole,) = (state / "checkpoints").iterdir()
    assert end == "whole"
    assert content_of(whole / "tree") == content_of(source)
    assert written == sorted(written)
    assert int(carried.split()[0]) < 70 * MIB - (written[-1] // (16 * MIB) - 1) * 16 * MIB


@needs_root
@pytest.mark.parametrize(
    ("free", "line"),
    [
        pytest.param(0, "free; free some disk space", id="told-before"),
        pytest.param(2**40, "big: No space left on device; free some disk space", id="met"),
    ],
)
def test_full_disk_gives_one_line_error(free: int, line: str, tmp_path: Path) -> None:
    source = make_tree(tmp_path / "source", {"big": bytes_of(1, 40 * MIB)})
    state = tmp_path / "state"
    state.mkdir()
    mount = private_mounts(f"mount -t tmpfs -o size=24m,mode=700 none '{state}'")

    done = subprocess.run(
        [*mount, *command(source, state, free=free)],
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )

    _, end, carried = done.stdout.splitlines()
    assert done.stderr == ""
    assert end.startswith("NoDiskSpace: ")
    assert line in end
    assert (int(carried.split()[1]) > 0) == bool(free)

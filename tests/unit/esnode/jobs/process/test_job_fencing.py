"""After a job has moved to another node, an old copy of it may still be running.

A mechanism called fencing stops that copy from writing to the job's output files.
"""

import io
import resource
import threading
from pathlib import Path

import pytest

from esnode.jobs.process.fencing import Fenced, Run, append, replace
from tests.support.harness.agent.agents import run_esnode

FIRST, SECOND = Run(job="01a", epoch=1), Run(job="01a", epoch=2)


def test_old_epoch_is_fenced_after_a_newer_epoch_writes(tmp_path: Path) -> None:
    path = tmp_path / "results"
    append(path, FIRST, io.BytesIO(b"one\n"))
    append(path, SECOND, io.BytesIO(b"two\n"))

    with pytest.raises(Fenced, match="epoch 2 has written; a newer run of the job has taken over"):
        append(path, FIRST, io.BytesIO(b"stale\n"))
    with pytest.raises(Fenced):
        replace(path, FIRST, io.BytesIO(b"stale\n"))

    assert path.read_bytes() == b"one\ntwo\n"
    assert sorted(one.name for one in tmp_path.iterdir()) == ["results", "results.fence"]


def test_failed_fence_write_keeps_the_old_fence(tmp_path: Path) -> None:
    path = tmp_path / "results"
    append(path, SECOND, io.BytesIO(b"two\n"))
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, before[1]))
    try:
        with pytest.raises(OSError, match="File too large"):
            append(path, Run(job="01a", epoch=3), io.BytesIO(b"three\n"))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)

    with pytest.raises(Fenced):
        append(path, FIRST, io.BytesIO(b"stale\n"))


@pytest.mark.parametrize("text", ["01a", "01a \n", "01a x", f"01a {'9' * 5000}", "\xff"])
def test_unreadable_fence_blocks_all_writers(tmp_path: Path, text: str) -> None:
    (tmp_path / "results.fence").write_text(text, encoding="latin-1")

    with pytest.raises(Fenced, match="is not a valid fence file; remove it"):
        append(tmp_path / "results", SECOND, io.BytesIO(b"two\n"))


def test_fenced_file_is_replaced_atomically(tmp_path: Path) -> None:
    path = tmp_path / "best"
    replace(path, FIRST, io.BytesIO(b"a" * 3_000_000))
    replace(path, SECOND, io.BytesIO(b"b"))

    assert path.read_bytes() == b"b"


def test_output_of_another_job_is_fenced(tmp_path: Path) -> None:
    path = tmp_path / "results"
    append(path, FIRST, io.BytesIO(b"one\n"))

    with pytest.raises(Fenced, match="is the output of job 01a; remove"):
        append(path, Run(job="01b", epoch=9), io.BytesIO(b"other\n"))


def test_several_writers_leave_whole_lines(tmp_path: Path) -> None:
    path = tmp_path / "results"
    lines = b"".join(b"%06d\n" % number for number in range(5000))
    writers = [
        threading.Thread(target=append, args=(path, FIRST, io.BufferedReader(io.BytesIO(lines))))
        for _ in range(3)
    ]
    for one in writers:
        one.start()
    for one in writers:
        one.join()

    written = path.read_bytes().splitlines()
    assert len(written) == 15_000
    assert {len(line) for line in written} == {6}


def test_fence_outside_a_job_gives_an_error(tmp_path: Path) -> None:
    done = run_esnode(tmp_path, "job", "output", "results")

    assert done.returncode == 2
    assert done.stderr == (
        "esnode: not running inside a job: ESNODE_JOB_ID and ESNODE_JOB_EPOCH are not set\n"
    )

"""Output that outgrows the agent's store is kept in a file of the user's, or its cut is marked."""

import os
import random
import re

import pytest

from esnode.jobs.model.job import Owner
from esnode.jobs.process import output
from esnode.jobs.process.output import read_output
from esnode.jobs.supervisor import long_output as _long_output
from esnode.jobs.supervisor.output import RotatingLog

# These tests fork in pytest's process, which has threads. The child takes none of their locks.
pytestmark = pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")

OWNER = Owner(uid=os.geteuid(), gid=os.getegid())
FILE_BYTES = 1000
MARK = re.compile(r"\n?--- esnode: ([\d,]+) bytes of output were deleted here: (.*) ---\n")
TEXT = "".join(f"{number:09}\n" for number in range(1050))


class Log:
    def __init__(self, top):
        self.folder, self.workdir = top / "job", top / "project"
        self.kept = self.workdir / "kept.log"
        for path in self.folder, self.workdir:
            path.mkdir()
        self.logs = {"bytes_max": FILE_BYTES, "files": 3, "kept_name": self.kept.name}

    def attempt(self):
        ids = {"uid": OWNER.uid, "gid": OWNER.gid, "groups": [OWNER.gid]}
        places = {"folder": str(self.folder), "workdir": str(self.workdir)}
        return RotatingLog({**ids, **places, "logs": self.logs})

    def run(self, text):
        attempt = self.attempt()
        attempt.write(text.encode())
        attempt.finish()
        os.close(attempt.file)

    def read(self, owner=OWNER, tail_bytes=10**9):
        text, cursor = "", ""
        while True:
            chunk = read_output(self.folder, cursor, tail_bytes=tail_bytes, owner=owner)
            assert not chunk.has_gap
            text, cursor = text + chunk.text, chunk.cursor
            if not chunk.is_more:
                return text


@pytest.fixture
def log(tmp_path, monkeypatch):
    made = Log(tmp_path)
    monkeypatch.chdir(made.folder)
    monkeypatch.setattr(output, "PIECE_BYTES_MAX", 700)
    monkeypatch.setattr(_long_output, "_FREE_RATIO", 0.0)
    return made


def test_short_output_leaves_no_file(log):
    log.run(TEXT[:3000])

    assert (log.read(), os.listdir(log.workdir)) == (TEXT[:3000], [])


def test_the_log_and_the_file_hold_the_output_of_all_attempts(log):
    log.run(TEXT[:4500])
    log.run(TEXT[4500:])

    assert log.read() == log.kept.read_text() == TEXT
    assert log.read(tail_bytes=6000) == TEXT[-6000:]
    assert log.kept.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("seed", range(3))
def test_a_reader_that_falls_behind_misses_nothing(log, seed):
    rng, attempt = random.Random(seed), log.attempt()
    text, cursor, written = "", "", 0
    while len(text) < len(TEXT):
        count = rng.choice((1, 10, 1000, 5000))
        attempt.write(TEXT[written : written + count].encode())
        written += count
        chunk = read_output(log.folder, cursor, tail_bytes=10**9, owner=OWNER)
        text, cursor = text + chunk.text, chunk.cursor
    os.close(attempt.file)

    assert text == TEXT


def test_a_private_directory_gets_no_file_because_it_may_move(log):
    log.workdir = log.folder / "work"
    log.workdir.mkdir()

    log.run(TEXT)

    assert log.read() == (log.folder / "long-output/kept.log").read_text() == TEXT
    assert os.listdir(log.workdir) == []


@pytest.mark.parametrize(("files", "cut_bytes"), [(3, 8000), (1, 10_000)])
def test_a_job_with_its_own_limit_rotates_with_a_mark(log, files, cut_bytes):
    log.logs |= {"kept_name": "", "files": files}

    log.run(TEXT)

    before, count, reason, after = MARK.split(log.read())
    assert (before, count, after) == ("", f"{cut_bytes:,}", TEXT[cut_bytes:])
    assert "logs.size" in reason
    assert os.listdir(log.workdir) == []


def test_the_file_stops_growing_while_the_disk_is_low(log, monkeypatch):
    log.run(TEXT[:4500])
    with monkeypatch.context() as patch:
        patch.setattr(_long_output, "_FREE_RATIO", 1.0)
        patch.setattr(_long_output, "_FREE_BYTES_MAX", 2**70)
        log.run(TEXT[4500:7500])
        before, count, reason, after = MARK.split(log.read())
        assert (before, count, after) == (TEXT[:2000], "3,000", TEXT[5000:7500])
        assert "low on space" in reason

    log.run(TEXT[7500:])

    assert MARK.split(log.read()) == [TEXT[:2000], "3,000", reason, TEXT[5000:]]


def test_a_deleted_file_is_marked(log):
    log.run(TEXT)

    log.kept.unlink()

    assert MARK.split(log.read())[1::2] == ["8,000", TEXT[8000:]]


def test_the_agent_neither_follows_a_link_nor_reads_another_users_file(log, tmp_path):
    log.run(TEXT)
    assert TEXT[:10] not in log.read(Owner(uid=OWNER.uid + 1, gid=0))

    log.kept.rename(tmp_path / "other")
    log.kept.symlink_to(tmp_path / "other")
    log.run(TEXT[-2000:])

    assert TEXT[:10] not in log.read()
    assert (tmp_path / "other").read_text() == TEXT


def test_a_hung_file_system_delays_the_supervisor_once(log, monkeypatch):
    monkeypatch.setattr(_long_output, "_COPY_SECONDS", 0.05)
    monkeypatch.setattr(_long_output, "_append", lambda *_: os.read(os.pipe()[0], 1))

    log.run(TEXT)

    assert MARK.split(log.read())[1:3] == [
        "8,000",
        "the file system of the job's directory did not answer",
    ]

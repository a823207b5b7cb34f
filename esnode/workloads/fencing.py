"""Output that an old copy of a job can no longer write: the resource itself checks the run right.

Its own file because a fence that the holder checks is none. Beside the output lies `NAME.fence`
with the job and the highest epoch that ever wrote; whoever comes with a lower one is refused, on
any machine that sees the files. It must not know how a job is run.
Source: fencing tokens, as in Designing Data-Intensive Applications, chapter 8.
"""

import fcntl
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from cluster.base.files import sync_folder
from cluster.base.structs import dataclass

BLOCK_BYTES = 1024 * 1024
_FENCE = re.compile(r"(\S+) (\d{1,19})\s*", re.ASCII)
_FENCE_FLAGS = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
_FENCE_BYTES_MAX = 4096


class Fenced(Exception):
    """A run may not write there any more, or never might; one line."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """Who writes."""

    job: str
    epoch: int


def append(path: Path, run: Run, source: BinaryIO) -> None:
    """Add what comes, in whole lines, each looked at under the fence; blocks until the end.

    Raises:
        Fenced: a later run has written meanwhile; what was added before stays.
        OSError: the file cannot be written.
    """
    held = b""
    while block := source.read1(BLOCK_BYTES):  # type: ignore[attr-defined]  # of buffered readers
        held += block
        whole, newline, held = held.rpartition(b"\n")
        if newline:
            _add(path, run, whole + newline)
    if held:
        _add(path, run, held)


def replace(path: Path, run: Run, source: BinaryIO) -> None:
    """Put what comes in the place of the file, all of it or nothing; blocks until the end.

    Raises:
        Fenced: a later run has written; the file is as it was.
        OSError: the file cannot be written.
    """
    new = path.with_name(f".{path.name}.{run.epoch}.new")
    try:
        with new.open("wb") as file:
            while block := source.read(BLOCK_BYTES):
                file.write(block)
            file.flush()
            os.fsync(file.fileno())
        with _fence(path, run):
            new.replace(path)
            sync_folder(path.parent)
    finally:
        new.unlink(missing_ok=True)


def _add(path: Path, run: Run, data: bytes) -> None:
    with _fence(path, run), path.open("ab") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


@contextmanager
def _fence(path: Path, run: Run) -> Iterator[None]:
    """Within it, nobody with a lower epoch has written, nor can anybody write."""
    fence = path.with_name(f"{path.name}.fence")
    with os.fdopen(os.open(fence, _FENCE_FLAGS, 0o666), "r+b", buffering=0) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        text = file.read(_FENCE_BYTES_MAX).decode(errors="replace")
        known = _FENCE.fullmatch(text)
        if text and known is None:
            raise Fenced(f"{fence} is no fence; remove it if no other run writes to {path}")
        if known and known[1] != run.job:
            raise Fenced(
                f"{path} is the output of job {known[1]}; remove {fence} to give it to another"
            )
        if known and int(known[2]) > run.epoch:
            raise Fenced(
                f"{path}: this run is of epoch {run.epoch}, and epoch {known[2]} has written: the "
                "job goes on elsewhere"
            )
        if not known or int(known[2]) < run.epoch:
            file.seek(0)
            file.write(f"{run.job} {run.epoch}\n".encode())  # over the old one: never without one
            os.fsync(file.fileno())
            if not known:
                sync_folder(fence.parent)
        yield

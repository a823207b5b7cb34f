"""Fenced output files, which a superseded copy of a job cannot write.

`NAME.fence` stores the job id and the highest epoch that has written. Lower epochs are rejected on
every node that shares the files. Source: fencing tokens, Designing Data-Intensive Applications,
chapter 8.

A job's *epoch* increases whenever it changes its node. A copy at a lower epoch can still be
running, for example on a node that an operator believed to be off.
"""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from cluster.base import system
from cluster.base.files import sync_folder
from cluster.base.structs import dataclass

BLOCK_BYTES = 1024 * 1024
_FENCE = re.compile(r"(\S+) (\d{1,19})\s*", re.ASCII)
_FENCE_FLAGS = os.O_RDWR | os.O_CREAT
_FENCE_BYTES_MAX = 4096


class Fenced(Exception):
    """The fence rejected a write."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """The job and epoch of a writer."""

    job: str
    epoch: int


def append(path: Path, run: Run, source: BinaryIO) -> None:
    """Append whole lines from `source` until EOF, checking the fence on each write.

    Raises:
        Fenced: a later epoch has written; earlier lines remain.
        OSError: the write failed.
    """
    buffer = b""
    while block := source.read1(BLOCK_BYTES):  # type: ignore[attr-defined]  # of buffered readers
        buffer += block
        lines, newline, buffer = buffer.rpartition(b"\n")
        if newline:
            _add(path, run, lines + newline)
    if buffer:
        _add(path, run, buffer)


def replace(path: Path, run: Run, source: BinaryIO) -> None:
    """Atomically replace the file with the content of `source`.

    Raises:
        Fenced: a later epoch has written; the file is unchanged.
        OSError: the write failed.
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
    """Lock the fence, reject superseded epochs, and record this epoch."""
    fence = path.with_name(f"{path.name}.fence")
    with os.fdopen(os.open(fence, _FENCE_FLAGS, 0o666), "r+b", buffering=0) as file:
        system.lock_file(file.fileno(), waits=True)
        text = file.read(_FENCE_BYTES_MAX).decode(errors="replace")
        # The fence holds the job's ID and the highest epoch that has written, as groups 1 and 2.
        match = _FENCE.fullmatch(text)
        if text and match is None:
            raise Fenced(
                f"{fence} is not a valid fence file; remove it if no other run writes to {path}"
            )
        if match and match[1] != run.job:
            raise Fenced(
                f"{path} is the output of job {match[1]}; remove {fence} to use it for another job"
            )
        if match and int(match[2]) > run.epoch:
            raise Fenced(
                f"{path}: write from epoch {run.epoch} rejected because epoch {match[2]} has "
                "written; a newer run of the job has taken over"
            )
        if not match or int(match[2]) < run.epoch:
            file.seek(0)
            # in place, so the fence is never empty
            file.write(f"{run.job} {run.epoch}\n".encode())
            os.fsync(file.fileno())
            if not match:
                sync_folder(fence.parent)
        yield

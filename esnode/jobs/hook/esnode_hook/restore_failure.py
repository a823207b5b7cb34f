"""Remembers an error that followed a restore, so that it does not repeat at every attempt.

The hook may restore a counter, but not the object that belongs to it, and so make a script fail
that the framework's own resume would finish. The note is a file beside the checkpoint's state, and
is removed together with that state. An *attempt* is one start of the job.
"""

from __future__ import annotations

import contextlib
import errno
import json
import re
from typing import TYPE_CHECKING, NamedTuple

from .files import read_document, replace_file
from .formats import FAILURE_SCHEMA

if TYPE_CHECKING:
    from pathlib import Path

_CAUSES_MAX = 10
_MACHINE_CLASSES = re.compile(r"MemoryError|OutOfMemoryError|(Connection|Timeout|Dist\w*)Error")
_MACHINE_ERRNOS = (errno.ENOMEM, errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.ESTALE)
# PyTorch reports a lack of memory, a lost GPU, and a killed rank or worker as a `RuntimeError`.
_MACHINE_TEXTS = re.compile(
    r"out of memory|allocate memory|bad_alloc|shared memory|CUBLAS_|CUDNN_|NCCL|gloo|by peer"
    r"|(CUDA|HIP)( driver)? error(?!: device-side assert)|No CUDA GPUs|DataLoader worker \(pid",
    re.IGNORECASE,
)


class Failure(NamedTuple):
    """The last error of an attempt that had restored one checkpoint's state."""

    step: int
    error: str
    """The name of the exception's class."""
    restored: list[str]
    """The paths to which the restore had given another value."""
    is_first_step: bool
    is_repeated: bool = False
    """The attempt before had the same error at the same step."""

    @property
    def is_suspect(self) -> bool:
        """Whether the restore is a likely cause. A single later error may have any cause."""
        return self.is_first_step or self.is_repeated

    def equals(self, other: Failure | None) -> bool:
        """Return whether another attempt has failed in the same way."""
        return other is not None and (self.step, self.error) == (other.step, other.error)


def is_caused_by_machine(error: BaseException | None) -> bool:
    """Return whether an error, or its cause, comes from memory, storage, a GPU or a lost peer."""
    for _ in range(_CAUSES_MAX):
        if error is None:
            break
        if (
            any(_MACHINE_CLASSES.fullmatch(base.__name__) for base in type(error).__mro__)
            or (isinstance(error, OSError) and error.errno in _MACHINE_ERRNOS)
            or (isinstance(error, RuntimeError) and _MACHINE_TEXTS.search(str(error)))
        ):
            return True
        error = error.__cause__ or error.__context__
    return False


def read(path: Path) -> Failure | None:
    """Return the noted failure; None if there is none."""
    fields = read_document(path, FAILURE_SCHEMA) or {}
    is_complete = fields.keys() >= set(Failure._fields)
    return Failure(*map(fields.__getitem__, Failure._fields)) if is_complete else None


def write(path: Path, failure: Failure | None) -> None:
    """Note a failure as far as possible, or remove the note. Several ranks may do so at once."""
    with contextlib.suppress(OSError):
        if failure is None:
            path.unlink()
        else:
            fields = {"schema": FAILURE_SCHEMA, **failure._asdict()}
            replace_file(path, json.dumps(fields).encode())

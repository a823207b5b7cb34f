"""Finds power logs in folders and archives, streams their lines, and names their nodes.

A log that was recorded on one node often does not contain that node's name. The name is then taken
from the file's path: see `node_names`.
"""

import bz2
import codecs
import gzip
import io
import lzma
import re
import tarfile
import zipfile
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

from cluster.base.files import is_present
from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.files import read_bytes
from esnode.power.recordings import RecordingError

PIPE_BYTES_MAX = 256 << 20
"""A log is read twice, so a pipe is held in memory."""
_LINE_CHARACTERS_MAX = 16 << 20
"""Enough for a header of 10,000 GPUs with all of dcgm-exporter's labels."""
# Compression formats, by the bytes with which their files start.
_DECOMPRESSORS: dict[bytes, Callable[[Any], Any]] = {
    b"\x1f\x8b": gzip.open,
    b"BZh": bz2.open,
    b"\xfd7zXZ": lzma.open,
}
_ZSTD = b"\x28\xb5\x2f\xfd"
_ENCODINGS = {
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
_ERRORS: tuple[type[Exception], ...] = (
    OSError,
    EOFError,
    RuntimeError,
    lzma.LZMAError,
    zlib.error,
    tarfile.TarError,
    zipfile.BadZipFile,
)
with suppress(ImportError):  # a Python that was built without zstd opens no such archive
    from compression.zstd import ZstdError

    _ERRORS += (ZstdError,)
_SEARCH_ERRORS: tuple[type[Exception], ...] = (*_ERRORS, BadDocument)
# Paths to skip in a folder or archive: hidden files, READMEs, documents, images and scripts.
_NOT_LOGS = re.compile(r"(^|/)(\.[^./]|readme|__macosx)|\.(html?|md|png|pdf|sh|py)$", re.I)
# The extensions of a log, with a rotation number: `.csv`, `.log.1`, `.log-20261130.gz`.
_SUFFIXES = re.compile(
    r"(\.(csv|tsv|log|txt|out|dmon|jsonl?)([.-][\d-]+)?)?(\.(gz|bz2|xz))?$", re.I
)
# The part of a file's name that tells one node's files apart: `_2026-11-30`, `-day2`, `part3`.
_PART = re.compile(
    r"[-_. ]?(20\d\d[-_]?[01]\d[-_]?[0-3]\d([-_T]\d\d([-_:]?\d\d){1,2})?|(day|week|part)[-_]?\d+)",
    re.I,
)


class LogFile(NamedTuple):
    """A log that can be read more than once."""

    path: str
    open: Callable[[], Any]

    def lines(self) -> Iterator[str]:
        """Yield the decoded lines. A null character stands for a line that is too long to keep."""
        try:
            with ExitStack() as stack:
                stream = stack.enter_context(self.open())
                for magic, decompress in _DECOMPRESSORS.items():
                    if stream.peek(8).startswith(magic):
                        stream = stack.enter_context(decompress(stream))
                start = stream.peek(8)
                if start.startswith(_ZSTD):
                    raise RecordingError(f"{self.path}: is compressed; unpack it with `zstd -d`")
                encodings = (
                    name
                    for byte_order_mark, name in _ENCODINGS.items()
                    if start.startswith(byte_order_mark)
                )
                text = io.TextIOWrapper(stream, next(encodings, "utf-8-sig"), errors="replace")
                stack.enter_context(text)
                while line := text.readline(_LINE_CHARACTERS_MAX):
                    if len(line) < _LINE_CHARACTERS_MAX:
                        yield line
                        continue
                    while line and not line.endswith("\n"):
                        line = text.readline(_LINE_CHARACTERS_MAX)
                    yield "\0\n"
        except _ERRORS as error:
            raise _unreadable(self.path, error) from error


def find_logs(paths: Sequence[str], stack: ExitStack) -> list[LogFile]:
    """Return each log once. `stack` closes the archives."""
    # The keys are resolved paths, so a file that is named twice is read once.
    logs: dict[Path, list[LogFile]] = {}
    for name in paths:
        try:
            path = Path(name).expanduser()
            files = [path]
            if path.is_dir():
                files = [
                    file
                    for file in sorted(path.rglob("*"))
                    if not _NOT_LOGS.search(file.relative_to(path).as_posix())
                    and is_present(file)  # `is_file` hides a read error
                    and file.is_file()
                ]
            found = {file.resolve(): _logs_in(file, stack) for file in files}
        except _SEARCH_ERRORS as error:
            raise _unreadable(name, error) from error
        if not any(found.values()):
            raise RecordingError(f"{name}: holds no log files")
        logs |= found
    return [log for found_logs in logs.values() for log in found_logs]


def _logs_in(path: Path, stack: ExitStack) -> list[LogFile]:
    """Return the logs of a pipe, an archive or a plain file."""
    members: dict[str, Callable[[], Any]]
    if not path.is_file():
        data = read_bytes(path, PIPE_BYTES_MAX)
        return [LogFile(str(path), lambda: io.BufferedReader(io.BytesIO(data)))]
    if path.suffix.lower() == ".zip":
        archive = stack.enter_context(zipfile.ZipFile(path))
        members = {
            name: partial(archive.open, name)
            for name in archive.namelist()
            if not name.endswith("/")
        }
    elif {".tar", ".tgz"} & {*path.suffixes}:
        tar = stack.enter_context(tarfile.open(path))  # noqa: SIM115
        members = {info.name: partial(tar.extractfile, info) for info in tar if info.isfile()}
    else:
        return [LogFile(str(path), partial(path.open, "rb"))]
    return [
        LogFile(f"{path}/{name}", open_member)
        for name, open_member in members.items()
        if not _NOT_LOGS.search(name)
    ]


def _unreadable(path: str, error: Exception) -> RecordingError:
    reason = getattr(error, "strerror", None) or str(error).partition("\n")[0]
    return RecordingError(f"{path}: {reason}")


class _Span(NamedTuple):
    """The time for which one file records one GPU."""

    node_and_gpu: tuple[str, str]
    first_ms: int
    last_ms: int

    def overlaps(self, later: _Span) -> bool:
        return self.node_and_gpu == later.node_and_gpu and (
            later.first_ms < self.last_ms or later.first_ms == self.first_ms
        )


def node_names(records: Mapping[str, Mapping[str, tuple[int, int]]]) -> dict[str, str]:
    """Name the node of each file, given the first and last time of each of its GPUs.

    Files share a name, as rotated logs do, only if they never record one GPU at the same time.
    """

    def stem(path: str) -> str:
        return _SUFFIXES.sub("", Path(path).name, count=1)

    def undated(path: str) -> str:
        return _PART.sub("", stem(path)).strip("-_. ") or folder(path)

    def folder(path: str) -> str:
        return Path(path).absolute().parent.name

    def folder_and_undated(path: str) -> str:
        return f"{folder(path)}/{undated(path)}"

    # Take the first way of naming under which no GPU has two readings at once.
    for name in (undated, folder, folder_and_undated, stem):
        spans = sorted(
            _Span((name(path), gpu), *period)
            for path in records
            for gpu, period in records[path].items()
        )
        if not any(earlier.overlaps(later) for earlier, later in pairwise(spans)):
            return {path: name(path) or path for path in records}
    return {path: path for path in records}

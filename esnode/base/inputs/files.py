"""Size-limited reading of the files that users name. Every failure raises `BadDocument`."""

import os
import re
import stat
import sys
from collections.abc import Collection
from pathlib import Path
from typing import IO

from cluster.base import system
from esnode.base.inputs.documents import decode_text, parse_json, parse_toml, parse_yaml
from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.limits import FILE_BYTES_MAX, check_size

PIPE_WRITER_SECONDS = 2


def _read_stream(stream: IO[bytes], bytes_max: int) -> bytes:
    """Read a whole stream."""
    data = stream.read(bytes_max + 1)
    check_size(len(data), bytes_max)
    return data


def read_file(path: str | Path, bytes_max: int = FILE_BYTES_MAX, *, streams: bool = True) -> str:
    """Read and decode a file. With `streams`, also a pipe, or standard input as ``-``."""
    return decode_text(read_bytes(path, bytes_max, streams=streams))


def read_bytes(path: str | Path, bytes_max: int, *, streams: bool = True) -> bytes:
    """Like `read_file`, but without decoding."""
    try:
        if streams and str(path) == "-":
            return _read_stream(sys.stdin.buffer, bytes_max)
        # Opened without blocking, because a pipe without a writer would block the open forever.
        with open(os.path.expanduser(path), "rb", opener=_open_nonblocking) as file:
            mode = os.fstat(file.fileno()).st_mode
            if not streams and not stat.S_ISREG(mode):
                raise BadDocument("is not a regular file")
            if stat.S_ISFIFO(mode):
                # After this wait, a read blocks if a writer is connected and ends if none is.
                system.is_ready(file, to_write=False, timeout_seconds=PIPE_WRITER_SECONDS)
            if system.NONBLOCK:
                os.set_blocking(file.fileno(), True)
            data = _read_stream(file, bytes_max)
    except OSError as error:
        raise BadDocument(error.strerror or "cannot be read") from error
    if not data and stat.S_ISFIFO(mode):
        raise BadDocument("is a pipe that no process wrote to")
    return data


def load_document(path: str | Path, *, verbatim: Collection[str] = ()) -> object:
    """Load TOML, YAML or JSON, chosen by the file's extension or else by its first statement."""
    return parse_document(read_file(path), path, verbatim=verbatim)


def parse_document(text: str, path: str | Path, *, verbatim: Collection[str] = ()) -> object:
    """Parse the text of a file, as `load_document` does."""
    suffix = Path(path).suffix.lower()
    if suffix == ".json":
        return parse_json(text)
    if suffix in (".yaml", ".yml") or (suffix != ".toml" and _looks_like_yaml(text)):
        return parse_yaml(text, verbatim=verbatim, aliases=True)
    return parse_toml(text)


def _looks_like_yaml(text: str) -> bool:
    """Whether the first line that is no comment starts with `---`, `{` or `key:`."""
    first = re.search(r"(?m)^[ \t]*([^#\s].*)", text)
    return bool(first and re.match(r"""---|\{|[\w"'.-]+ *:""", first[1]))


def _open_nonblocking(path: str, flags: int) -> int:
    """Open without blocking, because opening a named pipe would wait for a writer forever."""
    return os.open(path, flags | system.NONBLOCK)

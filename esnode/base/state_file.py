"""Versioned JSON state files. A damaged file is renamed; a newer one is never changed.

`StateFile` stores a typed value, with a deadline on its I/O. The blocking functions serve the
files whose layout has a `schema` key.
"""

import contextlib
import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import msgspec
import trio

from cluster.base.files import CredentialsError, replace_file
from esnode.base.decoding import convert, parse_object

FORMAT_VERSION = 1
TIMEOUT_SECONDS = 5.0


class NewerStateFile(ValueError):
    """A newer version of esnode wrote the file."""


def read_document(
    path: Path,
    schema: str,
    error: type[Exception],
    newer: type[Exception] = NewerStateFile,
    *,
    bytes_max: int = -1,
) -> dict[str, Any] | None:
    """Return the file's JSON object, or None if there is no file.

    Raises:
        newer: the file has another version of the schema.
        error: the file is damaged.
        OSError: the file cannot be read.
    """
    try:
        with path.open("rb") as file:
            document = parse_object(file.read(bytes_max), error)
    except FileNotFoundError:
        return None
    if (actual_schema := document.get("schema")) == schema:
        return document
    is_newer = isinstance(actual_schema, str) and actual_schema.startswith(schema.partition("/")[0])
    error_type = newer if is_newer else error
    raise error_type(f"schema: expected {schema}")


def write_document(path: Path, document: Mapping[str, object]) -> None:
    """Replace the file atomically, with mode 0600. Raises `CredentialsError` or `OSError`."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(path, json.dumps(document, separators=(",", ":")).encode() + b"\n")


def set_aside_damaged(path: Path) -> None:
    """Rename a damaged file to `NAME.unreadable`, for later inspection."""
    with contextlib.suppress(OSError):
        path.replace(path.with_name(f"{path.name}.unreadable"))


class BlockingCalls:
    """Runs calls one at a time in a thread, so that a hung disk costs one thread."""

    def __init__(self) -> None:
        self._limiter = trio.CapacityLimiter(1)

    async def run[T](self, call: Callable[[], T]) -> T:
        """Return the call's result, or raise `TimeoutError`."""
        with trio.move_on_after(TIMEOUT_SECONDS):
            return await trio.to_thread.run_sync(
                call, limiter=self._limiter, abandon_on_cancel=True
            )
        raise TimeoutError(f"timed out after {TIMEOUT_SECONDS:g} s")


class StateFile[T]:
    """Stores one value. `kind()` is the value of a missing file.

    Data that could not be loaded is never overwritten. A damaged file is renamed. A file that
    cannot be opened, or has a newer format, stays in place and makes every `save` fail.
    """

    version_key = "format_version"
    data_key: str | None = "data"
    """None stores the value's fields next to the version."""
    damaged_suffix = ".unreadable"

    def __init__(self, path: Path, kind: type[T]) -> None:
        self._path = path
        self._kind = kind
        self._saved: dict[str, object] | None = None
        self._is_writable = True
        self._calls = BlockingCalls()
        self.error = ""
        """Why the last load or write failed; empty if it succeeded."""
        self.damaged_copy: Path | None = None
        """The file that this or an earlier `load` set aside, if it still existed then."""

    async def load(self) -> T:
        """Read the value. After a failure, return `kind()` and set `error`."""
        try:
            # Power control waits for this read, and hung calls can exhaust the default pool.
            value = await trio.to_thread.run_sync(
                self._read, limiter=trio.CapacityLimiter(1), abandon_on_cancel=True
            )
        except FileNotFoundError:
            value = self._kind()
        except OSError as error:
            value = self._kind()
            self._is_writable = False
            self.error = (
                f"cannot read {self._path}: {error.strerror or error}. Repair or remove the file, "
                "then restart the agent"
            )
        self._saved = self._encode(value)
        return value

    async def save(self, value: T) -> bool:
        """Persist the value if it changed; return whether it is durable."""
        if self._is_writable and (content := self._encode(value)) != self._saved:
            self._saved = None  # a cancelled write may still complete
            try:
                await self._calls.run(lambda: self._write(json.dumps(content).encode()))
            except (CredentialsError, OSError) as error:
                self.error = f"cannot write {self._path}: {error}"
                return False
            self._saved = content
            self.error = ""
        return self._is_writable

    def _encode(self, value: T) -> dict[str, object]:
        data = msgspec.to_builtins(value)
        fields = data if self.data_key is None else {self.data_key: data}
        return {self.version_key: FORMAT_VERSION, **fields}

    def _read(self) -> T:
        aside = self._path.with_suffix(self.damaged_suffix)
        self.damaged_copy = aside if aside.exists() else None
        try:
            document = parse_object(self._path.read_bytes(), ValueError)
            if convert(document.get(self.version_key), int, ValueError) > FORMAT_VERSION:
                raise OSError("its format version needs a newer esnode")
            data = document if self.data_key is None else document.get(self.data_key)
            return convert(data, self._kind, ValueError)
        except ValueError as error:
            self.damaged_copy = self._path.replace(aside)
            self.error = f"{self._path} is damaged ({error}); moved to {aside.name} and not applied"
            return self._kind()

    def _write(self, content: bytes) -> None:
        self._path.parent.mkdir(mode=0o700, exist_ok=True)
        replace_file(self._path, content)

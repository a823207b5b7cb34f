"""A typed, versioned JSON file whose I/O has a deadline."""

import contextlib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Generic, TypeVar

import msgspec
import trio

from cluster.base.files import CredentialsError, replace_file
from esnode.runtime.decoding import convert, parse_object

T = TypeVar("T")

FORMAT_VERSION = 1
TIMEOUT_SECONDS = 5.0


class BlockingCalls:
    """Runs calls one at a time in a thread, so that a hung disk costs one thread."""

    def __init__(self) -> None:
        self._limiter = trio.CapacityLimiter(1)

    async def run(self, call: Callable[[], T]) -> T:
        """Return the call's result, or raise `TimeoutError`."""
        with trio.move_on_after(TIMEOUT_SECONDS):
            return await trio.to_thread.run_sync(
                call, limiter=self._limiter, abandon_on_cancel=True
            )
        raise TimeoutError(f"timed out after {TIMEOUT_SECONDS:g} s")


class StateFile(Generic[T]):
    """Stores one value. `kind()` is the value of a missing file."""

    def __init__(self, path: Path, kind: type[T]) -> None:
        self._path = path
        self._kind = kind
        self._saved: T | None = None
        self._calls = BlockingCalls()
        self.error = ""
        """Why the last load or write failed; empty if it succeeded."""

    async def load(self) -> T:
        """Read the value. A damaged file is set aside and reported in `error`."""
        self._saved = value = await trio.to_thread.run_sync(self._read, abandon_on_cancel=True)
        return value

    async def save(self, value: T) -> bool:
        """Persist the value if it changed; return whether it is durable."""
        if value != self._saved:
            document = {"format_version": FORMAT_VERSION, "data": msgspec.to_builtins(value)}
            try:
                await self._calls.run(lambda: self._write(json.dumps(document).encode()))
            except (CredentialsError, OSError) as error:
                self._saved, self.error = None, f"cannot write {self._path}: {error}"
                return False
            self._saved, self.error = value, ""
        return True

    def _read(self) -> T:
        try:
            document = parse_object(self._path.read_bytes(), ValueError)
            if document.get("format_version") != FORMAT_VERSION:
                raise ValueError("unsupported format version")
            return convert(document.get("data"), self._kind, ValueError)
        except FileNotFoundError:
            pass
        except (OSError, ValueError) as error:
            aside = self._path.with_suffix(".unreadable")
            with contextlib.suppress(OSError):
                self._path.replace(aside)
            self.error = (
                f"cannot read {self._path} ({error}); moved to {aside.name}. Check this node's "
                "profiles and GPU limits"
            )
        return self._kind()

    def _write(self, content: bytes) -> None:
        self._path.parent.mkdir(mode=0o700, exist_ok=True)
        replace_file(self._path, content)

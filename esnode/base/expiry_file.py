"""An `ExpiryClock` that survives restarts. Every store that expires data by timestamp has one."""

import contextlib
import math
from pathlib import Path

import msgspec

from cluster.base.files import CredentialsError, replace_file
from esnode.base.expiry_clock import ExpiryClock, ExpiryState

_SAVE_SECONDS = 300.0


class StoredExpiryClock(ExpiryClock):
    """Saves after each clock step and every five minutes. The constructor and `advance` block."""

    def __init__(self, path: Path, *, newest_unix_seconds: float | None = None) -> None:
        """Resume from `path`. If that is missing or damaged, resume at the store's newest entry."""
        super().__init__()
        self._path = path
        self._saved_seconds = -math.inf
        with contextlib.suppress(OSError, ValueError, msgspec.DecodeError):
            self._state = msgspec.json.decode(path.read_bytes(), type=ExpiryState)
        if not self._state.periods and newest_unix_seconds is not None:
            self._state = ExpiryState(periods=[(0.0, newest_unix_seconds)])

    def advance(self, monotonic_seconds: float, unix_seconds: float) -> float:
        """Advance, and save if due. A failed write only delays expiry."""
        state = self._state
        latest_period = self._state.periods[-1:]
        elapsed = super().advance(monotonic_seconds, unix_seconds)
        is_due = state.running_seconds - self._saved_seconds >= _SAVE_SECONDS
        if is_due or state.periods[-1:] != latest_period:
            self._saved_seconds = state.running_seconds
            with contextlib.suppress(CredentialsError, OSError):
                replace_file(self._path, msgspec.json.encode(state))
        return elapsed

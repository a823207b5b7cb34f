"""Asks a job's supervisor for a session of `job exec`. Every function blocks."""

import contextlib
import secrets
import shutil
import signal
from pathlib import Path

from esnode.base.clock import unix_seconds
from esnode.jobs.process.launch import StateUnreadable, read_state
from esnode.jobs.supervisor.interactive import END_FILE
from esnode.jobs.supervisor.processes import signal_each
from esnode.jobs.supervisor.requests import (
    SESSIONS_FOLDER,
    SESSIONS_MAX,
    WITH_PIPES,
    WITH_TERMINAL,
)

_KEPT_SECONDS = 600.0
"""How long a session's last output waits for its client."""
_KEPT_COUNT = 4 * SESSIONS_MAX


def request_session(folder: Path, *, has_terminal: bool) -> str:
    """Return the ID of a session that will open shortly. Raises `OSError`."""
    sessions = folder / SESSIONS_FOLDER
    sessions.mkdir(mode=0o700, exist_ok=True, parents=True)  # the job may be just starting
    with contextlib.suppress(FileNotFoundError):  # another request is doing the same
        _remove_unused(sessions)
    session = secrets.token_hex(8)
    (sessions / (session + (WITH_TERMINAL if has_terminal else WITH_PIPES))).mkdir(mode=0o700)
    # Without the signal, the supervisor finds the request within two seconds.
    with contextlib.suppress(StateUnreadable):
        if state := read_state(folder):
            signal_each({state.supervisor.pid: state.supervisor.start_ticks}, signal.SIGUSR1)
    return session


def _remove_unused(sessions: Path) -> None:
    """Bound the disk space of sessions that have ended or never opened."""
    unused = [path for path in sessions.iterdir() if path.suffix or (path / END_FILE).exists()]
    newest_first = sorted(((path.stat().st_mtime, path) for path in unused), reverse=True)
    for index, (changed_at, path) in enumerate(newest_first):
        if index >= _KEPT_COUNT or unix_seconds() - changed_at > _KEPT_SECONDS:
            shutil.rmtree(path, ignore_errors=True)

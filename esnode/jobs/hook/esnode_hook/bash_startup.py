"""Keeps a bash script's EXIT trap from taking a stop for a success.

When a signal kills bash, the EXIT trap sees the status of the last command that has finished,
which is usually 0. A trap that checks `$?` then publishes a half-trained model, or deletes the
checkpoint.

So every bash of a job reads a *startup file*, through `BASH_ENV`. That file traps the *relay
signal*, which a bash with an EXIT trap gets in place of the stop signal. The relay runs the
script's own trap for the stop signal, or else exits. Trapping the stop signal from the start would
harm healthy scripts: `kill` would no longer end a script that waits for a command.

Under `esnode instrument`, the relay reads the stop signal from a file, because the scheduler
chooses it. The relay also leaves a *note* of what it does, in a file for each shell.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
from typing import TYPE_CHECKING

from .files import read_regular_file, replace_file

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

STARTUP_FILE = "esnode-bash-startup"
_SIGNAL_FILE = "stop-signal"
_NOTE_FILE = "shell-{pid}"
EXITS = "exits"
"""The note of a shell that exits because of the stop signal, for which it has no trap."""
_RUNS_OWN_TRAP = "runs-own-trap"
_CONTINUES = "continues"
_VARIABLE = "BASH_ENV"

_STARTUP = """\
{{ # Keep these commands out of the trace of `bash -x`.
    # With any trap, `bash -c` no longer replaces itself with its last command, and a signal for
    # that command would miss it. So the relay is set only if the code may set a trap anyway.
    case " ${{BASH_EXECUTION_STRING-trap }}" in *[![:alnum:]_./-]trap[[:space:]]*)
        _esnode_last_argument=$_
        # `trap -p` prints the words: trap -- ACTION SIGNAL. A DEBUG trap must not add any.
        trap '
            _esnode_signal={number}
            eval "_esnode_trap=($({{ trap -p "$_esnode_signal" >&3; }} 3>&1 >/dev/null))"
            if [[ ${{_esnode_trap[2]--}} == - ]]; then
                {note_exit}
                exit "$((128 + _esnode_signal))"
            fi
            {note_own_trap}
            (exit "$((128 + _esnode_signal))") || eval "${{_esnode_trap[2]}}"
            {note_continuation}
        ' STKFLT
        {more_traps}
        : "$_esnode_last_argument" # Scripts read `$_` to find out whether they were sourced.
    esac
}} 2>/dev/null
"""
# Bash expands the variable. The job may pass it to a machine that lacks the startup file.
_EITHER_FILE = "$([ -r {startup} ] && echo {startup} || echo {own})"
_PLAIN_PATH = r"/[\w./+@-]+"


def write_startup_file(
    folder: Path, stop_signal: signal.Signals, own_variables: Mapping[str, str]
) -> None:
    """Write the startup file of an esnode job. Raises `OSError`."""
    text = _STARTUP.format(
        number=int(stop_signal), note_exit="", note_own_trap="", note_continuation="", more_traps=""
    )
    _write(folder, text, own_variables)


def write_launcher_startup_file(
    folder: Path, own_variables: Mapping[str, str], more_traps: str
) -> None:
    """Write the startup file of `esnode instrument`. Raises `OSError`."""
    set_stop_signal(folder, signal.SIGTERM)
    text = _STARTUP.format(
        number=f"$(<{folder / _SIGNAL_FILE})",
        note_exit=note_command(folder, EXITS),
        note_own_trap=note_command(folder, _RUNS_OWN_TRAP),
        note_continuation=note_command(folder, _CONTINUES),
        more_traps=more_traps,
    )
    _write(folder, text, own_variables)


def set_stop_signal(folder: Path, number: int) -> None:
    """Tell the shells of `esnode instrument` which signal the relay stands for."""
    with contextlib.suppress(OSError):  # on a full disk, the earlier signal stays
        replace_file(folder / _SIGNAL_FILE, b"%d" % number, mode=0o644)


def note_command(folder: Path, note: str) -> str:
    """Return the command with which a shell leaves a note. Only a plain path is ever used."""
    return f"{{ printf {note} >|{folder / _NOTE_FILE.format(pid='$$')}; }} 2>/dev/null || :"


def read_note(folder: Path, pid: int) -> str:
    """Return a shell's last note; empty if the relay has not run there."""
    return read_regular_file(folder / _NOTE_FILE.format(pid=pid), 64).decode(errors="replace")


def is_exiting(folder: Path, pid: int) -> bool:
    """Return whether a shell has run only its traps since it got the relay signal."""
    return read_note(folder, pid) in (EXITS, _RUNS_OWN_TRAP)


def _write(folder: Path, text: str, own_variables: Mapping[str, str]) -> None:
    """The startup file also loads the job's own."""
    if own := _own_file(own_variables):
        text += f"if [ -r {own} ]; then . {own}; fi\n"
    replace_file(folder / STARTUP_FILE, os.fsencode(text), mode=0o644)


def startup_variables(folder: Path, own_variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that load the startup file; none if a path would need quoting."""
    startup = str(folder / STARTUP_FILE)
    own = _own_file(own_variables)
    if own is None or not re.fullmatch(_PLAIN_PATH, startup):
        return {}
    return {_VARIABLE: _EITHER_FILE.format(startup=startup, own=own) if own else startup}


def _own_file(own_variables: Mapping[str, str]) -> str | None:
    """Return the user's own startup file; empty if there is none, and None if it is no plain path.

    A job that another job has submitted inherits that job's value.
    """
    own = own_variables.get(_VARIABLE, "")
    if STARTUP_FILE in own:
        own = own.partition(" || echo ")[2].removesuffix(")")
    return own if not own or re.fullmatch(_PLAIN_PATH, own) else None

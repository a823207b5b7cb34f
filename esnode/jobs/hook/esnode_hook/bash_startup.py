"""Keeps a bash script's EXIT trap from taking a stop for a success.

When a signal kills bash, the EXIT trap sees the status of the last command that has finished,
which is usually 0. A trap that checks `$?` then publishes a half-trained model, or deletes the
checkpoint.

So every bash of a job reads a *startup file*, through `BASH_ENV`. That file traps the *relay
signal*, which a bash with an EXIT trap gets in place of the stop signal. The relay runs the
script's own trap for the stop signal, or else exits. Trapping the stop signal from the start would
harm healthy scripts: `kill` would no longer end a script that waits for a command.

This module runs in the agent and in `esnode instrument`.
"""

from __future__ import annotations

import os
import re
from typing import TYPE_CHECKING

from .files import replace_file

if TYPE_CHECKING:
    import signal
    from collections.abc import Mapping
    from pathlib import Path

STARTUP_FILE = "esnode-bash-startup"
RELAY_SIGNAL = 16
"""SIGSTKFLT, which Linux never sends.

Pending signals arrive in the order of their numbers. After SIGCHLD, which is 17, a shell's `read`
would restart, and the trap would never run.
"""
_VARIABLE = "BASH_ENV"

_STARTUP = """\
{{ # Keep these commands out of the trace of `bash -x`.
    # With any trap, `bash -c` no longer replaces itself with its last command, and a signal for
    # that command would miss it. So the relay is set only if the code may set a trap anyway.
    case " ${{BASH_EXECUTION_STRING-trap }}" in *[![:alnum:]_./-]trap[[:space:]]*)
        _esnode_last_argument=$_
        # `trap -p` prints the words: trap -- ACTION SIGNAL. A DEBUG trap must not add any.
        trap '
            eval "_esnode_trap=($({{ trap -p {name} >&3; }} 3>&1 >/dev/null))"
            [[ ${{_esnode_trap[2]--}} != - ]] || exit {code}
            (exit {code}) || eval "${{_esnode_trap[2]}}"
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
    folder: Path,
    stop_signal: signal.Signals,
    own_variables: Mapping[str, str],
    more_traps: str = "",
) -> None:
    """Write the startup file, which also loads the job's own. Raises `OSError`."""
    name = stop_signal.name.removeprefix("SIG")
    text = _STARTUP.format(name=name, code=128 + stop_signal, more_traps=more_traps)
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

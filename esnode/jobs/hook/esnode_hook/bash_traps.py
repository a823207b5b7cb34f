"""Keeps a bash script's EXIT trap from taking a stop for a success.

When a signal kills bash, the EXIT trap sees the status of the last command that has finished,
which is usually 0. A trap that checks `$?` then publishes a half-trained model, or deletes the
checkpoint.

So every bash of a job reads a *startup file*, through `BASH_ENV`. That file traps the *relay
signal*, which a bash with an EXIT trap gets in place of the stop signal. The relay traps the stop
signal unless the script has done so, and raises it. Trapping the stop signal from the start would
harm healthy scripts: `kill` would no longer end a script that waits for a command.

This module runs in the agent and in `esnode instrument`.
"""

from __future__ import annotations

import os
import re
import signal
from pathlib import Path
from typing import TYPE_CHECKING

from .files import read_regular_file, replace_file
from .process_tree import parent_of

if TYPE_CHECKING:
    from collections.abc import Mapping

STARTUP_FILE = "esnode-bash-startup"
_VARIABLE = "BASH_ENV"
_SCRIPT_BYTES_MAX = 1 << 20

# With any trap, `bash -c` no longer replaces itself with its last command. A program that signals
# such a child would then miss that command.
_RELAY = """\
case ${{BASH_EXECUTION_STRING-trap}} in *trap*)
    trap '[[ $(trap -p {name}) ]] || trap "exit {code}" {name}
          (kill -{name} $$; exit {code}) || :' URG
esac
"""
# Bash expands the variable. The job may pass it to a machine that lacks the startup file.
_EITHER_FILE = "$([ -r {startup} ] && echo {startup} || echo {own})"
_PLAIN_PATH = r"/[\w./+@-]+"


def write_startup_file(
    folder: Path, stop_signal: signal.Signals, own_variables: Mapping[str, str]
) -> None:
    """Write the startup file, which also loads the job's own. Raises `OSError`."""
    text = _RELAY.format(name=stop_signal.name.removeprefix("SIG"), code=128 + stop_signal)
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


def signal_to_stop(pid: int) -> signal.Signals:
    """Return the signal that makes a process stop as it should for SIGTERM."""
    is_relayed = _has_exit_trap(pid) and signal.SIGURG in _signals(pid, "SigCgt")
    return signal.SIGURG if is_relayed else signal.SIGTERM


def would_see_success(pid: int, stop_signal: signal.Signals) -> bool:
    """Return whether this is a bash whose EXIT trap may check `$?`, and would find 0 at a stop.

    Such a bash has not read the startup file, as in a container. It learns its training's exit
    code only if it is not suspended.
    """
    # An interactive bash catches every fatal signal even without a trap.
    is_interactive = signal.SIGTSTP in _signals(pid, "SigIgn")
    if not _has_exit_trap(pid) or is_interactive or signal.SIGURG in _signals(pid, "SigCgt"):
        return False
    if _is_subshell(pid) and _has_exit_trap(parent_of(pid)):
        return False  # a subshell can inherit the signal handlers, but never the trap
    code = _code(pid)
    return code is None or ("$?" in code and stop_signal not in _named_signals(code))


def trapped_signals(pid: int) -> frozenset[int] | None:
    """Return the signals that a bash with an EXIT trap names in its code; otherwise None.

    The signal masks of such a bash do not show its other traps.
    """
    code = _code(pid) if _has_exit_trap(pid) else None
    return None if code is None else _named_signals(code)


def _has_exit_trap(pid: int) -> bool:
    """With an EXIT trap, bash catches every fatal signal, even one that no script uses."""
    try:
        executable = Path(f"/proc/{pid}/exe").readlink().name.removesuffix(" (deleted)")
    except OSError:
        return False
    return executable == "bash" and signal.SIGVTALRM in _signals(pid, "SigCgt")


def _signals(pid: int, mask_name: str) -> frozenset[int]:
    match = re.search(rf"(?m)^{mask_name}:\s*(\w+)", _read(pid, "status"))
    bits = int(match[1], 16) if match else 0
    return frozenset(number for number in range(1, signal.NSIG) if bits >> (number - 1) & 1)


def _code(pid: int) -> str | None:
    """Return a bash's command line and script; None if it has its code from elsewhere."""
    if _is_subshell(pid):
        return _code(parent_of(pid))
    command = _read(pid, "cmdline")
    script = _read(pid, "fd/255")  # where bash keeps its script open
    if not script and not re.search(r"\0-[a-z]*c[a-z]*\0", command):
        return None
    # A comment such as `#SBATCH --signal=USR1@90` sets no trap.
    return command + re.sub(r"(?m)^[ \t]*#.*", "", script)


def _is_subshell(pid: int) -> bool:
    command = _read(pid, "cmdline")
    return bool(command) and command == _read(parent_of(pid), "cmdline")


def _read(pid: int, name: str) -> str:
    return read_regular_file(f"/proc/{pid}/{name}", _SCRIPT_BYTES_MAX).decode(errors="replace")


def _named_signals(code: str) -> frozenset[int]:
    # `$TERM`, `TERM=dumb`, `kill -USR1` and Python's `signal.SIGUSR1` set no trap.
    words = set(re.findall(r"(?<![\w${.])(?<!\s-)(?:SIG)?(\w+)\b(?!=)", code.upper()))
    return frozenset(number for number in signal.Signals if number.name[3:] in words)

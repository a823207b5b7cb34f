"""Finds out which traps a running bash has, where a save or a trap depends on that.

With an EXIT trap, bash catches every fatal signal, so its signal masks do not show its other traps.
Only its code does. The *relay* is the trap that `bash_startup` sets.

This module runs in the agent and in `esnode instrument`.
"""

from __future__ import annotations

import re
import signal

from .files import read_regular_file
from .process_roles import read_process
from .process_tree import parent_of

SCRIPT_BYTES_MAX = 1 << 20
_EXIT = 0
"""The number by which `trap` knows EXIT."""
_TRAP_COMMAND = re.compile(
    r"""\btrap[ \t]+(?:--[ \t]+)?
    (?:'[^']*' | "(?:\\.|[^"\\])*" | [^\s'"-]\S*)
    ((?:[ \t]+\w+)+)""",
    re.VERBOSE | re.DOTALL,
)
"""Matches `trap ACTION SIGNAL...`, but not `trap - SIGNAL`, which removes a trap."""


def has_trap(pid: int) -> bool:
    """Return whether a process is a shell that runs a trap at a stop."""
    process = read_process(pid)
    return process is not None and process.is_shell and process.catches(signal.SIGTERM)


def would_see_success(pid: int, stop_signal: signal.Signals) -> bool:
    """Return whether this is a bash whose EXIT trap may check `$?`, and would find 0 at a stop.

    Such a bash lacks the relay, as in a container or a subshell. It learns its training's exit code
    only if it is not suspended.
    """
    process = read_process(pid)
    # An interactive bash catches every fatal signal even without a trap.
    if not (process and process.has_exit_trap) or process.is_interactive_shell or process.has_relay:
        return False
    code = _code(pid) or ""
    traps = trap_commands(code)
    exit_traps_count = sum(_EXIT in numbers for numbers in traps)
    if _is_subshell(pid):
        # A subshell inherits no trap, but it can inherit the signal handlers of its parent's.
        if _has_exit_trap(parent_of(pid)) and exit_traps_count <= 1:
            return False
    elif any(stop_signal in numbers for numbers in traps):
        return False
    return "$?" in code or not exit_traps_count  # the trap is then in a sourced file


def trapped_signals(pid: int) -> frozenset[int] | None:
    """Return the signals that a bash with an EXIT trap may trap; None for any other process."""
    code = _code(pid) if _has_exit_trap(pid) else None
    if code is None:
        return None
    # Any mention counts, because a variable can take the name to `trap`. But `$TERM`, `TERM=dumb`,
    # `kill -USR1` and Python's `signal.SIGUSR1` set no trap.
    names = re.findall(r"(?<![\w${.])(?<!\s-)([A-Za-z]\w*)\b(?!=)", code)
    return _numbers(names).union(*trap_commands(code)) - {_EXIT}


def _without_comments(code: str) -> str:
    """Remove the lines of comment. One such as `#SBATCH --signal=USR1@90` sets no trap."""
    return re.sub(r"(?m)^[ \t]*#.*", "", code)


def sets_exit_trap(code: str) -> bool:
    """Return whether this text has a `trap` command for EXIT."""
    return any(_EXIT in numbers for numbers in trap_commands(_without_comments(code)))


def trap_commands(code: str) -> list[frozenset[int]]:
    """Return the signal numbers of each `trap` command that sets an action."""
    return [_numbers(words.split()) for words in _TRAP_COMMAND.findall(code)]


def _numbers(words: list[str]) -> frozenset[int]:
    known = {number.name[3:]: int(number) for number in signal.Signals} | {"EXIT": _EXIT}
    known |= {str(number): number for number in known.values()}
    names = {word.upper().removeprefix("SIG") for word in words}
    return frozenset(known[name] for name in names & known.keys())


def _has_exit_trap(pid: int) -> bool:
    process = read_process(pid)
    return process is not None and process.has_exit_trap


def _code(pid: int) -> str | None:
    """Return a bash's command line and script; None if it has its code from elsewhere."""
    if _is_subshell(pid):
        return _code(parent_of(pid))
    command = _read(pid, "cmdline")
    script = _read(pid, "fd/255")  # where bash keeps its script open
    if not script and not re.search(r"\0-[a-z]*c[a-z]*\0", command):
        return None
    return command + _without_comments(script)


def _is_subshell(pid: int) -> bool:
    command = _read(pid, "cmdline")
    return bool(command) and command == _read(parent_of(pid), "cmdline")


def _read(pid: int, name: str) -> str:
    return read_regular_file(f"/proc/{pid}/{name}", SCRIPT_BYTES_MAX).decode(errors="replace")

"""Finds out which traps a running bash has.

With an EXIT trap, bash catches every fatal signal, so its signal masks do not show its other traps.
Only its code does. The *relay* is the trap that `bash_startup` sets.

This module runs in the agent and in `esnode instrument`.
"""

from __future__ import annotations

import re
import signal
from pathlib import Path

from .bash_startup import RELAY_SIGNAL
from .files import read_regular_file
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


def signal_to_stop(pid: int) -> int:
    """Return the signal that makes a process stop as it should for SIGTERM."""
    return RELAY_SIGNAL if _has_exit_trap(pid) and _has_relay(pid) else signal.SIGTERM


def would_see_success(pid: int, stop_signal: signal.Signals) -> bool:
    """Return whether this is a bash whose EXIT trap may check `$?`, and would find 0 at a stop.

    Such a bash lacks the relay, as in a container or a subshell. It learns its training's exit code
    only if it is not suspended.
    """
    # An interactive bash catches every fatal signal even without a trap.
    is_interactive = signal.SIGTSTP in _signals(pid, "SigIgn")
    if not _has_exit_trap(pid) or is_interactive or _has_relay(pid):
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


def sets_exit_trap(code: str) -> bool:
    """Return whether this text has a `trap` command for EXIT."""
    return any(_EXIT in numbers for numbers in trap_commands(code))


def trap_commands(code: str) -> list[frozenset[int]]:
    """Return the signal numbers of each `trap` command that sets an action."""
    return [_numbers(words.split()) for words in _TRAP_COMMAND.findall(code)]


def _numbers(words: list[str]) -> frozenset[int]:
    known = {number.name[3:]: int(number) for number in signal.Signals} | {"EXIT": _EXIT}
    known |= {str(number): number for number in known.values()}
    names = {word.upper().removeprefix("SIG") for word in words}
    return frozenset(known[name] for name in names & known.keys())


def _has_exit_trap(pid: int) -> bool:
    """No script traps SIGVTALRM on purpose."""
    try:
        executable = Path(f"/proc/{pid}/exe").readlink().name.removesuffix(" (deleted)")
    except OSError:
        return False
    return executable == "bash" and signal.SIGVTALRM in _signals(pid, "SigCgt")


def _has_relay(pid: int) -> bool:
    return RELAY_SIGNAL in _signals(pid, "SigCgt")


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
    return read_regular_file(f"/proc/{pid}/{name}", SCRIPT_BYTES_MAX).decode(errors="replace")

"""Keeps Slurm's signal from running a script's EXIT trap while the job saves a checkpoint.

Slurm signals every process of a step. That kills a bash at once, and its EXIT trap sees `$?` = 0.
The trap would copy an old checkpoint, or publish or delete a half-trained model.

The *shield* is a trap for each of Slurm's signals, which waits for `esnode instrument` and then
exits. A script's own traps replace it. Only the command itself gets the shield, and only if it sets
an EXIT trap: `kill` no longer ends a shielded script that waits for a command.
"""

from __future__ import annotations

import os
import shlex
import shutil
import signal
from typing import TYPE_CHECKING

from .bash_traps import SCRIPT_BYTES_MAX, sets_exit_trap
from .files import read_regular_file
from .signal_shield import PASSING_FILE

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

_EXITED_FILE = "shield-exited"
_SCRIPT_POSITION_MAX = 16
"""Later words of a command are taken for arguments, which may name thousands of files."""

# No function wraps this action, because the EXIT trap would see that function's arguments.
_ACTION = """
    # During this second, a launcher that has the signal too suspends the script for the save.
    for _ in {{1..10}}; do [[ -e {passing} ]] || sleep 0.1 || :; done
    trap : TERM USR1 STKFLT # The launcher's own signal must not interrupt the EXIT trap.
    true >|{exited} || :
    exit {code}
"""


def shield_code(command: Sequence[str], folder: Path) -> str:
    """Return the lines for bash's startup file; none if the command sets no EXIT trap."""
    if not any(map(sets_exit_trap, _possible_scripts(command))):
        return ""
    passing, exited = (shlex.quote(str(folder / name)) for name in (PASSING_FILE, _EXITED_FILE))
    lines = []
    for number in (signal.SIGTERM, signal.SIGUSR1):
        action = _ACTION.format(passing=passing, exited=exited, code=128 + number)
        trap = f"trap {shlex.quote(action)} {number.name.removeprefix('SIG')}"
        lines.append(f"[[ $PPID != {os.getpid()} ]] || {trap}")
    return "\n".join(lines)


def has_ended_command(folder: Path) -> bool:
    """Return whether the command has exited through the shield, instead of dying of the signal."""
    return (folder / _EXITED_FILE).exists()


def _possible_scripts(command: Sequence[str]) -> Iterator[str]:
    """Yield the command's words, for `bash -c`, and the text files that they name."""
    words = command[:_SCRIPT_POSITION_MAX]
    yield from words
    inner_words = " ".join(words).split()[:_SCRIPT_POSITION_MAX]  # as in `bash -lc "./run.sh 1"`
    for path in {shutil.which(command[0]) or "", *words, *inner_words}:
        content = read_regular_file(path, SCRIPT_BYTES_MAX)
        if b"\0" not in content:
            yield content.decode(errors="replace")

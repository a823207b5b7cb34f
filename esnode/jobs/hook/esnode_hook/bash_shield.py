"""Keeps Slurm's signal from running a script's EXIT trap while the job saves a checkpoint.

By default, Slurm signals only a task's first process, and this module does nothing. But some sites
have Slurm signal every process. That kills a bash at once, and its EXIT trap sees `$?` = 0. The
trap would copy an old checkpoint, or publish or delete a half-trained model.

The *shield* is a trap for each of Slurm's signals, which waits for `esnode instrument` and then
exits. A script's own traps replace it. Only the command itself gets the shield, and only if it sets
an EXIT trap: `kill` no longer ends a shielded script that waits for a command.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
from typing import TYPE_CHECKING

from . import bash_startup, bash_traps
from .files import read_regular_file
from .signal_shield import PASSING_FILE, SAVING_FILE
from .slurm_signals import may_signal_every_process

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

_SCRIPT_POSITION_MAX = 16
"""Later words of a command are taken for arguments, which may name thousands of files."""

_SHIELD = """
        # The variable excludes a detached helper, whose parent is the launcher too.
        if [[ $PPID == {launcher} && ${{_esnode_shielded_pid:=$$}} == "$$" ]]; then
            export _esnode_shielded_pid
            # Unless an EXIT trap comes first, bash skips it after the script's `trap - TERM`.
            trap : EXIT; trap - EXIT
            {traps}
        else
            trap - STKFLT # Slurm's signal runs this bash's EXIT trap, which the relay would end.
        fi
"""
# No function wraps this action, because the EXIT trap would see that function's arguments.
_ACTION = """
    {{ # Keep these commands out of the trace of `bash -x`.
        trap : TERM USR1 PIPE STKFLT # No further signal may interrupt the EXIT trap.
        # Wait a second for the launcher's decision, which never comes if only bash has the signal.
        for _ in {{1..10}}; do [[ -e {saving} || -e {passing} ]] || sleep 0.1 || :; done
        while [[ -e {saving} ]]; do sleep 0.1 || :; done
        {note_exit}
    }} 2>/dev/null
    exit {code}
"""
_SHIELDED_SIGNALS = (signal.SIGTERM, signal.SIGUSR1, signal.SIGPIPE)
"""SIGPIPE follows if Slurm's signal has ended the `tee` that reads the script's output."""


def shield_code(command: Sequence[str], folder: Path) -> str:
    """Return the lines that bash's startup file needs for this command; usually none."""
    if "SLURM_JOB_ID" not in os.environ:
        return ""
    # In this order, only the few commands with an EXIT trap cost Slurm's controller a request.
    if not any(map(_needs_shield, _possible_scripts(command))) or not may_signal_every_process():
        return ""
    files = {"saving": SAVING_FILE, "passing": PASSING_FILE}
    note_exit = bash_startup.note_command(folder, bash_startup.EXITS)
    paths = {key: shlex.quote(str(folder / name)) for key, name in files.items()}
    traps = []
    for number in _SHIELDED_SIGNALS:
        action = _ACTION.format(code=128 + number, note_exit=note_exit, **paths)
        traps.append(f"trap {shlex.quote(action)} {number.name}")
    return _SHIELD.format(launcher=os.getpid(), traps="\n".join(traps))


def _needs_shield(script: str) -> bool:
    commands = re.sub(r"(?m)(^|\s)#.*", "", script)  # also without the comment after a command
    # The shield would delay a watchdog's `kill $$` until the command that hangs has exited.
    may_kill_itself = "kill" in commands and "$$" in commands
    # Such a script would append its own action to the shield's `exit`, or set none.
    reads_traps = "trap -p" in commands
    return bash_traps.sets_exit_trap(script) and not (may_kill_itself or reads_traps)


def _possible_scripts(command: Sequence[str]) -> Iterator[str]:
    """Yield the command's words, for `bash -c`, and the text files that they name."""
    words = command[:_SCRIPT_POSITION_MAX]
    yield from words
    inner_words = " ".join(words).split()[:_SCRIPT_POSITION_MAX]  # as in `bash -lc "./run.sh 1"`
    for path in {shutil.which(command[0]) or "", *words, *inner_words}:
        content = read_regular_file(path, bash_traps.SCRIPT_BYTES_MAX)
        if b"\0" not in content:
            yield content.decode(errors="replace")

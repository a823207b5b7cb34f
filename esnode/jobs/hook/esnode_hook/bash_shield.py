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

from . import bash_traps, process_tree
from .bash_startup import RELAY_SIGNAL
from .files import read_regular_file
from .signal_shield import PASSING_FILE, SAVING_FILE

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

_EXITED_FILE = "shield-exited"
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
            {no_relay}
        fi
"""
_NO_RELAY = "trap - STKFLT"
"""Slurm's signal kills any other bash, whose EXIT trap the relay would then interrupt."""
# No function wraps this action, because the EXIT trap would see that function's arguments.
_ACTION = """
    {{ # Keep these commands out of the trace of `bash -x`.
        trap : TERM USR1 PIPE STKFLT # No further signal may interrupt the EXIT trap.
        # Wait a second for the launcher's decision, which never comes if only bash has the signal.
        for _ in {{1..10}}; do [[ -e {saving} || -e {passing} ]] || sleep 0.1 || :; done
        while [[ -e {saving} ]]; do sleep 0.1 || :; done
        true >|{exited} || :
    }} 2>/dev/null
    exit {code}
"""
_SHIELDED_SIGNALS = (signal.SIGTERM, signal.SIGUSR1, signal.SIGPIPE)
"""SIGPIPE follows if Slurm's signal has ended the `tee` that reads the script's output."""


def shield_code(command: Sequence[str], folder: Path) -> str:
    """Return the lines that bash's startup file needs under Slurm."""
    if not any(map(_needs_shield, _possible_scripts(command))):
        return _NO_RELAY
    files = {"saving": SAVING_FILE, "passing": PASSING_FILE, "exited": _EXITED_FILE}
    paths = {key: shlex.quote(str(folder / name)) for key, name in files.items()}
    traps = []
    for number in _SHIELDED_SIGNALS:
        action = _ACTION.format(code=128 + number, **paths)
        traps.append(f"trap {shlex.quote(action)} {number.name}")
    return _SHIELD.format(launcher=os.getpid(), traps="\n".join(traps), no_relay=_NO_RELAY)


def has_ended_command(folder: Path) -> bool:
    """Return whether the command has exited through the shield, instead of dying of the signal."""
    return (folder / _EXITED_FILE).exists()


def processes_to_signal_too(command: int, number: int, folder: Path) -> list[int]:
    """Return the command's children if the shield handles this signal; otherwise none.

    The shield acts only once the script's foreground command has exited. If the signal was sent to
    the launcher alone, that command knows nothing of the stop.
    """
    # Under Slurm, only a shielded script has the relay.
    if "SLURM_JOB_ID" not in os.environ or bash_traps.signal_to_stop(command) != RELAY_SIGNAL:
        return []
    has_own_trap = number in (bash_traps.trapped_signals(command) or ())
    if has_own_trap or has_ended_command(folder):
        return []
    return [pid for pid in process_tree.descendants() if process_tree.parent_of(pid) == command]


def _needs_shield(code: str) -> bool:
    # The shield would delay a watchdog's `kill $$` until the command that hangs has exited.
    may_kill_itself = "kill" in code and "$$" in code
    # Such a script would append its own action to the shield's `exit`, or set none.
    reads_traps = "trap -p" in code
    return bash_traps.sets_exit_trap(code) and not (may_kill_itself or reads_traps)


def _possible_scripts(command: Sequence[str]) -> Iterator[str]:
    """Yield the command's words, for `bash -c`, and the text files that they name."""
    words = command[:_SCRIPT_POSITION_MAX]
    yield from words
    inner_words = " ".join(words).split()[:_SCRIPT_POSITION_MAX]  # as in `bash -lc "./run.sh 1"`
    for path in {shutil.which(command[0]) or "", *words, *inner_words}:
        content = read_regular_file(path, bash_traps.SCRIPT_BYTES_MAX)
        if b"\0" not in content:
            yield content.decode(errors="replace")

"""Chooses a job's checkpoint signal and its receiver. No I/O.

Slurm does not report a job's --signal, so it is read from the batch script.
"""

import re

from msgspec import Struct

from cluster.base import system

NAMES = ("USR1", "USR2", "HUP", "INT", "TERM", "URG")
_BY_NUMBER = {
    str(signal.value): signal.name.removeprefix("SIG")
    for signal in system.signals(*(f"SIG{name}" for name in NAMES))
}
_SIGNAL = re.compile(r"(?:([BR]{1,2}):)?(?:SIG)?(\w+)(?:@\d+)?")
"""Matches sbatch's ``[{R|B}:]SIGNAL[@SECONDS]``."""
_OPTION = re.compile(r"""\s--signal(?:=|\s+)["']?([\w:@]+)""")
_TRAP = re.compile(r"^[^#\n]*\btrap\s", re.MULTILINE)


class CheckpointSignal(Struct, frozen=True):
    """A signal for either the batch shell or the job steps."""

    name: str
    is_for_shell: bool

    def __str__(self) -> str:
        return f"SIG{self.name} to the {'batch shell' if self.is_for_shell else 'job steps'}"


def parse_signal(text: str) -> CheckpointSignal | None:
    """Parse sbatch's syntax, such as ``B:USR1@60``; None unless it names a checkpoint signal."""
    match = _SIGNAL.fullmatch(text.upper())
    if match is None or (name := _BY_NUMBER.get(match[2], match[2])) not in NAMES:
        return None
    return CheckpointSignal(name, "B" in (match[1] or ""))


def choose_signal(
    requested: CheckpointSignal | None, script: str, *, has_steps: bool
) -> CheckpointSignal:
    """Follow the comment, or else the script. A signal kills a receiver without a handler."""
    chosen = requested or _declared(script) or CheckpointSignal("USR1", _traps_usr1(script))
    # Without job steps, only the batch shell can receive the signal.
    return CheckpointSignal(chosen.name, chosen.is_for_shell or not has_steps)


def _declared(script: str) -> CheckpointSignal | None:
    """Like sbatch, read directives up to the first command, and let the last one win."""
    texts = [""]
    for line in script.splitlines():
        if line.startswith("#SBATCH"):
            texts += _OPTION.findall(line.split("#")[1])
        elif line.strip() and not line.lstrip().startswith("#"):
            break
    return parse_signal(texts[-1])


def _traps_usr1(script: str) -> bool:
    """A handler may span lines, so accept the signal's name anywhere after a trap."""
    trap = _TRAP.search(script)
    return trap is not None and "USR1" in script[trap.end() :].upper()

"""Reads the `#SBATCH` lines of a script, to say that they are ignored and what replaces them."""

import re
import shlex
from collections.abc import Iterable

from esnode.base.inputs.errors import shortened, shortened_list

_DIRECTIVE = re.compile(r"(?m)^#SBATCH[ \t]+([^#\n]*)")
_OPTION = re.compile(r"(?:^|\s)(--[\w-]+|-\w)(?:[= ]*([^\s-]\S*))?")
_SHOWN_MAX = 12
SLURM_ADVICE = {
    **dict.fromkeys(
        ("--array", "-a"),
        "For an array, write one command on each line of a file, and use --each FILE. "
        "--at-most N replaces %N.",
    ),
    **dict.fromkeys(
        ("--dependency", "-d"), "Use --after JOB for afterok, and --after-any JOB for afterany."
    ),
}
"""For the options whose values cannot be translated."""
_EQUIVALENTS = {
    **dict.fromkeys(("--gres", "--gpus", "--gpus-per-node", "--gpus-per-task", "-G"), "--gpus"),
    **dict.fromkeys(("--time", "-t"), "--time"),
    **dict.fromkeys(("--cpus-per-task", "-c"), "--cpus"),
    **dict.fromkeys(("--job-name", "-J"), "--name"),
    **dict.fromkeys(("--output", "-o"), "--log"),
    **dict.fromkeys(("--chdir", "-D"), "--workdir"),
    "--mem": "--mem",
}


def directives(scripts: Iterable[str]) -> list[str]:
    """Return the text after each `#SBATCH`."""
    return [line.strip() for text in scripts for line in _DIRECTIVE.findall(text) if line.strip()]


def equivalent_options(lines: Iterable[str]) -> list[str]:
    """Return the words of `job submit` that ask for the same."""
    options = {}
    for name, text in _OPTION.findall(" ".join(lines)):
        value = text.strip("\"'")
        if name in _EQUIVALENTS and value and (name != "--gres" or value.startswith("gpu")):
            options[_EQUIVALENTS[name]] = _translated(_EQUIVALENTS[name], value)
    return [word for pair in options.items() for word in pair]


def _translated(option: str, value: str) -> str:
    if option == "--gpus":
        count = value.partition(",")[0].rpartition(":")[2]
        return count if count.isdecimal() else "1"
    if option == "--time" and value.isdecimal():
        return f"{value}m"
    if option == "--time" and re.fullmatch(r"\d+:\d+", value):
        return f"{value.replace(':', 'm')}s"
    if option == "--log":  # without arrays and steps, these all stand for the job's ID
        return re.sub(r"%\d*[AJj](?:[_.-]%\d*a)?", "%j", value)
    if option == "--mem" and value.isdecimal():
        return f"{value}MiB"
    return value


def ignored_note(scripts: Iterable[str]) -> str | None:
    """Name the ignored lines; None if there are none."""
    if not (lines := directives(scripts)):
        return None
    listed = shortened_list([shortened(line) for line in lines], _SHOWN_MAX, is_literal=True)
    note = f"#SBATCH lines are ignored: {listed}."
    if words := equivalent_options(lines):
        note += f" The options for them are `{shlex.join(words)}`."
    for name, _ in _OPTION.findall(" ".join(lines)):
        if name in SLURM_ADVICE and SLURM_ADVICE[name] not in note:
            note += f" {SLURM_ADVICE[name]}"
    return note

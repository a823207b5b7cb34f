"""Explains why a script cannot be executed. The kernel's errors point to the wrong file."""

import os

_HEAD_BYTES = 256
"""The kernel reads this much of a script's first line."""
WINDOWS_LINE_ENDS = "has Windows line ends (CRLF); convert it with `dos2unix`"


def script_problem(path: str) -> str | None:
    """Return what is wrong with a script's first line, to follow the script's name."""
    if (head := _head(path)) is None:
        return None
    first_line = head.partition(b"\n")[0]
    if b"\0" in head or head.startswith(b"\x7fELF"):  # a compiled program
        return None
    if not first_line.startswith(b"#!"):
        return "has no `#!` line; add one, such as `#!/bin/bash`"
    if first_line.endswith(b"\r"):
        return WINDOWS_LINE_ENDS
    interpreter = os.fsdecode(next(iter(first_line[2:].split()), b""))
    if os.path.isabs(interpreter) and not os.path.exists(interpreter):
        return f"names the interpreter {interpreter}, which this node lacks; correct its `#!` line"
    return None


def has_windows_line_ends(path: str) -> bool:
    """Whether a file's first line ends with a carriage return."""
    return (_head(path) or b"").partition(b"\n")[0].endswith(b"\r")


def _head(path: str) -> bytes | None:
    if not os.path.isfile(path):  # opening a pipe would block
        return None
    try:
        with open(path, "rb") as file:
            return file.read(_HEAD_BYTES)
    except OSError:
        return None


def program_path(program: str, search_path: str) -> str:
    """Return the file that `execvp` tries to run."""
    folders = () if "/" in program else search_path.split(os.pathsep)
    paths = (os.path.join(folder, program) for folder in folders)
    return next(filter(os.path.isfile, paths), program if "/" in program else "")

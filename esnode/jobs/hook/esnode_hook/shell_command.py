"""Recognizes a command to which no resume arguments can be added."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence


def drops_added_arguments(command: Sequence[str]) -> bool:
    """Return whether the command is a shell's command line that ignores further arguments."""
    if command[0].rpartition("/")[2] not in ("bash", "sh", "dash", "zsh"):
        return False
    for index, word in enumerate(command[1:-1], start=1):
        # Matches `-c`, and combined flags such as `-lc`.
        if re.fullmatch("-[a-z]*c[a-z]*", word):
            line, *given = command[index + 1 :]
            # The line must use `$@`, `$*` or `$1`, and be followed by a word that becomes `$0`.
            return not (given and re.search(r"\$\{?[@*1]", line))
    return False

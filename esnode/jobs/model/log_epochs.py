"""The line that marks where a job left a node, in the log of a job that has returned. No I/O."""

import re

_MARK = re.compile(r"--- esnode: end of epoch (\d{1,18}), start of epoch (\d{1,18}) ---\n")


def epoch_mark(previous: int, epoch: int) -> str:
    """Return the line between the output of two epochs."""
    return f"--- esnode: end of epoch {previous}, start of epoch {epoch} ---\n"


def split_epochs(text: str, latest: int) -> list[tuple[int, str]]:
    """Split the end of a node's log at its separators into (epoch, text) pairs."""
    sections = []
    start = 0
    for mark in _MARK.finditer(text):
        sections.append((int(mark[1]), text[start : mark.start()]))
        start = mark.end()
        latest = int(mark[2])
    return [*sections, (latest, text[start:])]

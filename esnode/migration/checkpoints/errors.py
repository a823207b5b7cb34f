"""Why a checkpoint cannot be taken, carried or used.

Its own file because every other one of this room raises these. The text of each is one line that
says what was wrong, where, and what to do; it may hold names that strangers chose, made harmless.
"""

import contextlib
import errno
from collections.abc import Iterator

SHOWN_CHARACTERS_MAX = 160


class CheckpointRefused(Exception):
    """It does not work, for the reason that the text gives. Nothing is half done."""


class NoRoom(CheckpointRefused):
    """The disk, or what is set aside for checkpoints, has no place for it."""


class NotTheSame(CheckpointRefused):
    """What lies here is not what the manifest describes."""


def shown(text: str) -> str:
    """A name that somebody else chose, fit to stand within a line: of a long one both ends."""
    half = SHOWN_CHARACTERS_MAX // 2
    cut = text if len(text) <= SHOWN_CHARACTERS_MAX else f"{text[:half]}...{text[-half:]}"
    return "".join(
        one if one.isprintable() else one.encode("unicode_escape", "replace").decode()
        for one in cut
    )


@contextlib.contextmanager
def lines_for(what: object) -> Iterator[None]:
    """Whatever the system says about this file, in one line."""
    try:
        yield
    except OSError as error:
        reason = error.strerror or "cannot be used"
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise NoRoom(f"{shown(str(what))}: {reason}; free some of the disk") from None
        raise CheckpointRefused(f"{shown(str(what))}: {reason}") from None

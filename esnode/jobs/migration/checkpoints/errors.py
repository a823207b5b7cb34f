"""Checkpoint errors. Messages are single lines with untrusted names escaped."""

import contextlib
import errno
from collections.abc import Iterator

SHOWN_CHARACTERS_MAX = 160


class CheckpointRefused(Exception):
    """A checkpoint operation failed and was not partially applied."""


class NoDiskSpace(CheckpointRefused):
    """The checkpoint exceeds the free disk space or the staging quota."""


class ManifestMismatch(CheckpointRefused):
    """The files do not match the manifest."""


def escape_name(text: str) -> str:
    """Escape an untrusted name for display, eliding the middle if it is long."""
    half = SHOWN_CHARACTERS_MAX // 2
    cut = text if len(text) <= SHOWN_CHARACTERS_MAX else f"{text[:half]}...{text[-half:]}"
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape", "replace").decode()
        for char in cut
    )


@contextlib.contextmanager
def translate_os_errors(what: object) -> Iterator[None]:
    """Convert `OSError` into a checkpoint error that names the path."""
    try:
        yield
    except OSError as error:
        reason = error.strerror or "cannot be used"
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise NoDiskSpace(f"{escape_name(str(what))}: {reason}; free some disk space") from None
        raise CheckpointRefused(f"{escape_name(str(what))}: {reason}") from None

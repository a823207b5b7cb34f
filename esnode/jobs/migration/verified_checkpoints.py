"""Reads the digests of the shared checkpoints that an agent up to 0.11.0 has verified by hash.

Without them, such a migration would be declined if it commits just after the upgrade.
"""

from pathlib import Path

FILE = "proved"
"""File in the jobs directory, one hexadecimal digest per line."""
_DIGEST_CHARACTERS = 64


def read_verified(folder: Path) -> frozenset[bytes]:
    """Return the digests in a jobs directory; an unreadable file counts as empty."""
    try:
        words = (folder / FILE).read_text().split()
        return frozenset(bytes.fromhex(text) for text in words if len(text) == _DIGEST_CHARACTERS)
    except (OSError, ValueError):
        return frozenset()

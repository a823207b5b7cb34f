"""Persists the digests of verified shared-storage checkpoints.

Without them, a migration that commits just after an agent restart would be declined.
"""

from collections.abc import Collection
from dataclasses import field
from functools import partial
from pathlib import Path

import trio

from cluster.base.files import CredentialsError, replace_file
from cluster.base.structs import dataclass
from esnode.migration.checkpoints.blocking import DiskThreadPool
from esnode.migration.checkpoints.errors import CheckpointRefused

FILE = "proved"
"""File in the jobs directory, one hexadecimal digest per line."""
_DIGEST_CHARACTERS = 64


@dataclass(slots=True, eq=False)
class VerifiedCheckpoints:
    """The set of verified shared checkpoints."""

    folder: Path
    threads: DiskThreadPool
    digests: frozenset[bytes] = frozenset()
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def read(self) -> frozenset[bytes]:
        """Load the digests; an unreadable file counts as empty.

        Raises:
            CheckpointRefused: the read timed out.
        """
        self.digests = await self.threads.run(self.folder, partial(_read, self.folder / FILE))
        return self.digests

    async def add(self, digest: bytes) -> None:
        """Add a digest and persist the set. Raises `CheckpointRefused`."""
        async with self._lock:
            self.digests |= {digest}
            write = partial(_write, self.folder / FILE, self.digests)
            await self.threads.run(self.folder, write)

    def let_go(self, needed: Collection[bytes]) -> None:
        """Retain only `needed`; the file is updated by the next `add`."""
        self.digests = frozenset(digest for digest in self.digests if digest in needed)


def _read(path: Path) -> frozenset[bytes]:
    try:
        words = path.read_text().split()
        return frozenset(bytes.fromhex(text) for text in words if len(text) == _DIGEST_CHARACTERS)
    except (OSError, ValueError):
        return frozenset()


def _write(path: Path, digests: frozenset[bytes]) -> None:
    try:
        replace_file(path, "".join(f"{digest.hex()}\n" for digest in sorted(digests)).encode())
    except CredentialsError as unusable:
        raise CheckpointRefused(str(unusable)) from None

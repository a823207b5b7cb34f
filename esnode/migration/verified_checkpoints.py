"""Which shared checkpoints this node has seen to be right, over a restart of its agent.

Its own file because nothing else of them lies here: without this a right that is given just after a
restart would be declined, and the job go back. They are kept as long as somebody may rely on them.
"""

from collections.abc import Collection
from dataclasses import field
from functools import partial
from pathlib import Path

import trio

from cluster.base.files import IdentityUnusable, replace_file
from cluster.base.structs import dataclass
from esnode.migration.checkpoints.blocking import Threads
from esnode.migration.checkpoints.errors import CheckpointRefused

FILE = "proved"
"""In the folder of jobs: a digest a line, in hexadecimal."""
_DIGEST_CHARACTERS = 64


@dataclass(slots=True, eq=False)
class Proved:
    """Those of one node."""

    folder: Path
    threads: Threads
    digests: frozenset[bytes] = frozenset()
    _turn: trio.Lock = field(default_factory=trio.Lock)

    async def read(self) -> frozenset[bytes]:
        """What an earlier life has kept; a file that cannot be read proves nothing.

        Raises:
            CheckpointRefused: the disk does not answer.
        """
        self.digests = await self.threads.run(self.folder, partial(_read, self.folder / FILE))
        return self.digests

    async def add(self, digest: bytes) -> None:
        """One more; on disk when this returns.

        Raises:
            CheckpointRefused: the disk refuses.
        """
        async with self._turn:
            self.digests |= {digest}
            keep = partial(_keep, self.folder / FILE, self.digests)
            await self.threads.run(self.folder, keep)

    def let_go(self, needed: Collection[bytes]) -> None:
        """Nobody relies on others than these; the disk follows with the next one."""
        self.digests = frozenset(one for one in self.digests if one in needed)


def _read(path: Path) -> frozenset[bytes]:
    try:
        words = path.read_text().split()
        return frozenset(bytes.fromhex(one) for one in words if len(one) == _DIGEST_CHARACTERS)
    except (OSError, ValueError):
        return frozenset()


def _keep(path: Path, digests: frozenset[bytes]) -> None:
    try:
        replace_file(path, "".join(f"{one.hex()}\n" for one in sorted(digests)).encode())
    except IdentityUnusable as unusable:
        raise CheckpointRefused(str(unusable)) from None

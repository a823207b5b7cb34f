"""The work folder of a job, and how another takes its place: whole, or not at all.

Its own file because it is the one order in which that is safe, whenever the agent is killed:

1. `work.new` appears, whole (`laying`), and `laying` says what it is.
2. `work` becomes `work.old`; the one before that goes. One is kept.
3. `work.new` becomes `work`.
4. `laid` says what it is.

Whoever finds `laying` goes on from there. Only the agent can write to the folder in which all of
this lies; whoever owns `work` can neither replace it nor put a link in the way. Everything here
blocks: call it in threads.
"""

import contextlib
import fcntl
import os
from collections.abc import Mapping
from pathlib import Path
from typing import TypeVar

from cluster.base.files import IdentityUnusable, replace_file, sync_folder
from cluster.base.structs import dataclass
from esnode.migration.checkpoints.cleanup import remove_tree
from esnode.migration.checkpoints.errors import CheckpointRefused, lines_for
from esnode.migration.checkpoints.safe_open import Place, opened_folder

Key = TypeVar("Key")

LAYING = "laying"
LAID = "laid"
_FOLDER_MODE = 0o711
"""The job's user may reach his own files in it, by their names."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Home:
    """Of one job, for one thing that it brought."""

    folder: Path
    """The job's; only the agent can write to it."""
    work: str
    """The name of its work folder."""
    mark: str
    """What it brought: another each time that the job comes."""

    @property
    def new(self) -> Path:
        """What is to take the place of the work folder."""
        return self.folder / f"{self.work}.new"

    def laid_unix_seconds(self) -> float | None:
        """Since when the work folder is the one that was brought; None while it is not.

        Raises:
            CheckpointRefused: the disk refuses.
        """
        return self._said(LAID)

    def _said(self, name: str) -> float | None:
        path = self.folder / name
        with lines_for(path):
            try:
                return path.stat().st_mtime if path.read_bytes() == self.mark.encode() else None
            except FileNotFoundError:
                return None

    def is_built(self) -> bool:
        """Whether the new one is whole; if not, there is room for it now.

        Raises:
            CheckpointRefused: the disk refuses.
        """
        work = self.folder / self.work
        with lines_for(self.folder):
            self.folder.mkdir(mode=_FOLDER_MODE, exist_ok=True)
            is_there = os.path.lexists(self.new) or os.path.lexists(work)
            if self._said(LAYING) is not None and is_there:
                return True
            (self.folder / LAYING).unlink(missing_ok=True)
            sync_folder(self.folder)
            remove_tree(self.new)
            self._remove_old()
        return False

    def _remove_old(self) -> None:
        """Unless it is the last that the job has."""
        if os.path.lexists(self.folder / self.work):
            remove_tree(self.folder / f"{self.work}.old")

    def built(self) -> None:
        """The new one is whole, and on disk.

        Raises:
            CheckpointRefused: the disk refuses.
        """
        self._say(LAYING)

    def move_in(self) -> None:
        """Put the new one in the place of the old.

        Raises:
            CheckpointRefused: the disk refuses, or another thread is still at it.
        """
        work = self.folder / self.work
        with lines_for(self.folder), opened_folder(Place(base=self.folder)) as held:
            try:
                fcntl.flock(held, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                line = f"{self.folder}: is still being laid out; the disk is slow"
                raise CheckpointRefused(line) from None
            if os.path.lexists(self.new):
                if os.path.lexists(work):
                    self._remove_old()
                    work.rename(self.folder / f"{self.work}.old")
                    sync_folder(self.folder)
                self.new.rename(work)
                sync_folder(self.folder)
            self._say(LAID)
            (self.folder / LAYING).unlink(missing_ok=True)

    def _say(self, name: str) -> None:
        try:
            replace_file(self.folder / name, self.mark.encode())
        except IdentityUnusable as error:
            raise CheckpointRefused(str(error)) from None


def laid_since(homes: Mapping[Key, Home]) -> dict[Key, float | None]:
    """Since when each is laid out; None for those that are not, as far as is known."""
    found: dict[Key, float | None] = dict.fromkeys(homes)
    for key, home in homes.items():
        with contextlib.suppress(CheckpointRefused):
            found[key] = home.laid_unix_seconds()
    return found

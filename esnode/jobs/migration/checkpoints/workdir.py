"""Crash-safe replacement of a job's working directory.

1. `work.new` is restored completely, then the `laying` marker is written.
2. `work` becomes `work.old`, replacing the previous backup.
3. `work.new` becomes `work`.
4. The `laid` marker is written.

Recovery resumes from `laying`. Only the agent can write to the parent directory, so the job's user
cannot replace `work` or plant a symlink. All calls block; disk errors raise `CheckpointRefused`.
"""

import contextlib
import os
from collections.abc import Mapping
from pathlib import Path

from cluster.base import system
from cluster.base.files import CredentialsError, is_present, replace_file, sync_folder
from cluster.base.structs import dataclass
from esnode.jobs.migration.checkpoints.cleanup import remove_tree
from esnode.jobs.migration.checkpoints.errors import CheckpointRefused, translate_os_errors
from esnode.jobs.migration.checkpoints.safe_open import FOLDER_MODE, TreeLocation, opened_folder
from esnode.jobs.process.ended_folders import has_entries

RESTORING_MARKER = "laying"
RESTORED_MARKER = "laid"
_FOLDER_MODE = 0o711
"""Lets the job's user reach their files by name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkdirSwap:
    """Installs one restored checkpoint as a job's working directory."""

    folder: Path
    """The job's state directory, writable only by the agent."""
    work: str
    """The name of the working directory within `folder`."""
    mark: str
    """Marker content, unique to each arrival of the job."""

    @property
    def new(self) -> Path:
        """The path of the replacement directory."""
        return self.folder / f"{self.work}.new"

    def laid_unix_seconds(self) -> float | None:
        """Return when the checkpoint was installed; None if it has not been."""
        return self._marker_time(RESTORED_MARKER)

    def _marker_time(self, name: str) -> float | None:
        path = self.folder / name
        with translate_os_errors(path):
            try:
                return path.stat().st_mtime if path.read_bytes() == self.mark.encode() else None
            except FileNotFoundError:
                return None

    def is_built(self) -> bool:
        """Return whether the replacement is complete; if not, clear any partial one."""
        work = self.folder / self.work
        with translate_os_errors(self.folder):
            self.folder.mkdir(mode=_FOLDER_MODE, exist_ok=True)
            is_there = os.path.lexists(self.new) or os.path.lexists(work)
            if self._marker_time(RESTORING_MARKER) is not None and is_there:
                return True
            (self.folder / RESTORING_MARKER).unlink(missing_ok=True)
            sync_folder(self.folder)
            remove_tree(self.new)
            self._remove_old()
        return False

    def _remove_old(self) -> None:
        """Remove the backup unless it is the job's only copy."""
        if os.path.lexists(self.folder / self.work):
            remove_tree(self.folder / f"{self.work}.old")

    def built(self) -> None:
        """Record that the replacement is complete and synced."""
        self._write_marker(RESTORING_MARKER)

    def move_in(self) -> None:
        """Swap the replacement in; fails if another thread is still doing so."""
        work = self.folder / self.work
        with (
            translate_os_errors(self.folder),
            opened_folder(TreeLocation(base=self.folder)) as descriptor,
        ):
            try:
                system.lock_file(descriptor)
            except BlockingIOError:
                line = f"{self.folder}: is still being restored; the disk is slow"
                raise CheckpointRefused(line) from None
            if os.path.lexists(self.new):
                if os.path.lexists(work):
                    self._remove_old()
                    work.rename(self.folder / f"{self.work}.old")
                    sync_folder(self.folder)
                self.new.rename(work)
                sync_folder(self.folder)
            self._write_marker(RESTORED_MARKER)
            (self.folder / RESTORING_MARKER).unlink(missing_ok=True)

    def _write_marker(self, name: str) -> None:
        try:
            replace_file(self.folder / name, self.mark.encode())
        except CredentialsError as error:
            raise CheckpointRefused(str(error)) from None


def set_aside(work: Path, sent: Path) -> None:
    """Empty a working directory that another node has taken, and keep its content as `sent`."""
    with translate_os_errors(work):
        remove_tree(sent)
        work.rename(sent)
        # A missing directory would mean that the user has deleted the job's files.
        work.mkdir(mode=FOLDER_MODE)


def take_back(work: Path, sent: Path) -> None:
    """Undo `set_aside`, unless the job has other files by now."""
    with translate_os_errors(work):
        if is_present(sent) and not has_entries(work):
            sent.rename(work)


def restore_times[Key](homes: Mapping[Key, WorkdirSwap]) -> dict[Key, float | None]:
    """Return when each checkpoint was installed; None if not installed or unknown."""
    found: dict[Key, float | None] = dict.fromkeys(homes)
    for key, swap in homes.items():
        with contextlib.suppress(CheckpointRefused):
            found[key] = swap.laid_unix_seconds()
    return found

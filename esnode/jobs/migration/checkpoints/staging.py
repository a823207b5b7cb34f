"""The staging area for inbound checkpoints, and its disk quota. All calls block.

`STATE_DIR/checkpoints/<digest>.part/` is renamed to `<digest>/` once verified. Space is reserved
before the transfer and for as long as the directory exists, across restarts. The caller decides
what to delete, because age does not show whether a job still needs its checkpoint.
"""

import contextlib
import os
import re
import shutil
from collections.abc import Callable, Collection, Container, Iterator
from pathlib import Path

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import PeerFault
from cluster.base.files import CredentialsError, read_file, replace_file, sync_folder
from cluster.base.structs import dataclass
from esnode.jobs.migration.checkpoints.disks import free_bytes
from esnode.jobs.migration.checkpoints.errors import (
    CheckpointRefused,
    NoDiskSpace,
    translate_os_errors,
)
from esnode.jobs.migration.checkpoints.manifest import (
    CONTENT_BYTES_MAX,
    ENTRIES_MAX,
    HASH_BYTES,
    MANIFEST_BYTES_MAX,
    Digest,
)
from esnode.jobs.migration.checkpoints.safe_open import FOLDER_MODE, TreeLocation

FOLDER = "checkpoints"
"""In the state folder."""
TREE = "tree"
MANIFEST = "manifest"
CLAIM = "claim"
PART = ".part"
BLOCK_BYTES = 4096
"""Approximate minimum disk usage per file."""
_NAME = re.compile(rf"([0-9a-f]{{{2 * HASH_BYTES}}})(\.part)?")
"""Matches a checkpoint's directory: the digest in hexadecimal, and `.part` if it is incomplete."""
_GONE = ".gone-"
"""The prefix of a directory that is being deleted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StagingLimits:
    """Disk limits for staged checkpoints."""

    budget_bytes: int
    """Quota for all checkpoints together."""
    free_bytes_min: int
    """Disk space that must remain free."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeclaredSize:
    """A checkpoint's declared size, later checked against its manifest."""

    digest: Digest
    manifest_bytes: int
    content_bytes: int
    entries_count: int

    @property
    def room_bytes(self) -> int:
        """The estimated disk usage."""
        return self.manifest_bytes + self.content_bytes + BLOCK_BYTES * self.entries_count


@dataclass(frozen=True, slots=True, kw_only=True)
class StagedCheckpoint:
    """A partial or complete checkpoint in the staging area."""

    claim: DeclaredSize
    folder: Path
    is_whole: bool

    @property
    def tree(self) -> TreeLocation:
        """The location of the checkpoint's files."""
        return TreeLocation(base=self.folder, within=TREE)


class StagingArea:
    """Manages the checkpoint staging directory.

    A *claim* is a checkpoint's declared size, stored in its directory. `claim` reserves the space,
    `settle` marks the checkpoint as complete, and `collect` deletes it.
    """

    def __init__(
        self,
        state_folder: Path,
        limits: StagingLimits,
        *,
        free: Callable[[Path], int] = free_bytes,
    ) -> None:
        self.folder = state_folder / FOLDER
        self._limits = limits
        self._free = free

    def claim(self, claim: DeclaredSize) -> StagedCheckpoint:
        """Reserve disk space for a checkpoint, or return the existing reservation.

        Raises:
            NoDiskSpace: not enough space.
            CheckpointRefused: disk error or invalid claim.
        """
        check_claim(claim)
        staged = self.held()
        for checkpoint in staged:
            if checkpoint.claim == claim:
                return checkpoint
            if checkpoint.claim.digest == claim.digest and checkpoint.is_whole:
                raise CheckpointRefused(f"{checkpoint.folder}: size differs from the declared size")
        self._check_room(f"checkpoint {claim.digest.hex()[:12]}", claim.room_bytes, staged)
        part = self.folder / f"{claim.digest.hex()}{PART}"
        with translate_os_errors(self.folder):
            self.folder.mkdir(mode=FOLDER_MODE, parents=True, exist_ok=True)
            self._remove(part.name)  # left by a crash before the claim was written
            part.mkdir(mode=FOLDER_MODE)
            _write(part / CLAIM, _encode_claim(claim))
            sync_folder(self.folder)
        return StagedCheckpoint(claim=claim, folder=part, is_whole=False)

    def check_room(self, content_bytes: int) -> None:
        """Check that a checkpoint of this size would fit now.

        Raises:
            NoDiskSpace: not enough space.
            CheckpointRefused: disk error.
        """
        self._check_room("the checkpoint", content_bytes, self.held())

    def _check_room(self, what: str, room_bytes: int, staged: Collection[StagedCheckpoint]) -> None:
        limits = self._limits
        taken_bytes = sum(checkpoint.claim.room_bytes for checkpoint in staged)
        left_bytes = limits.budget_bytes - taken_bytes
        if room_bytes > left_bytes:
            raise NoDiskSpace(
                f"{what} needs {room_bytes} bytes but the checkpoint quota has "
                f"{max(left_bytes, 0)} of {limits.budget_bytes} left; wait until a checkpoint is "
                "released, or raise the quota"
            )
        with translate_os_errors(self.folder):
            existing = next(path for path in (self.folder, *self.folder.parents) if path.exists())
            # Downloads in progress will still use this much of the free space.
            promised_bytes = sum(
                max(checkpoint.claim.room_bytes - _written_bytes(checkpoint.folder), 0)
                for checkpoint in staged
                if not checkpoint.is_whole
            )
            free_now_bytes = self._free(existing) - promised_bytes
        if free_now_bytes - room_bytes < limits.free_bytes_min:
            raise NoDiskSpace(
                f"{what} needs {room_bytes} bytes, {self.folder} has {max(free_now_bytes, 0)} "
                f"free, of which {limits.free_bytes_min} must stay free; free some disk space"
            )

    def held(self) -> tuple[StagedCheckpoint, ...]:
        """List staged checkpoints by digest, ignoring directories without a valid claim."""
        checkpoints = []
        for name in self._names():
            match = _NAME.fullmatch(name)
            if match is None:
                continue
            claim = _read_claim(self.folder / name)
            if claim is not None and claim.digest.hex() == match[1]:
                folder = self.folder / name
                checkpoints.append(
                    StagedCheckpoint(claim=claim, folder=folder, is_whole=match[2] is None)
                )
        return tuple(checkpoints)

    def find(self, digest: Digest) -> StagedCheckpoint | None:
        """Return the staged checkpoint with this digest, if any."""
        return next(
            (checkpoint for checkpoint in self.held() if checkpoint.claim.digest == digest), None
        )

    def _names(self) -> list[str]:
        with translate_os_errors(self.folder):
            try:
                return sorted(os.listdir(self.folder))
            except FileNotFoundError:
                return []

    def settle(self, staged: StagedCheckpoint) -> StagedCheckpoint:
        """Mark a verified and synced checkpoint as complete.

        Raises:
            CheckpointRefused: disk error; the checkpoint stays partial.
        """
        whole = self.folder / staged.claim.digest.hex()
        with translate_os_errors(whole):
            sync_folder(staged.folder)
            staged.folder.rename(whole)
            sync_folder(self.folder)
        return StagedCheckpoint(claim=staged.claim, folder=whole, is_whole=True)

    def collect(self, referenced: Container[bytes]) -> tuple[str, ...]:
        """Delete unreferenced checkpoints and return their names.

        `referenced` is checked just before each deletion, so it may grow concurrently.

        Raises:
            CheckpointRefused: an entry could not be removed; the others were.
        """
        removed: list[str] = []
        refused: CheckpointRefused | None = None
        for name in self._names():
            match = _NAME.fullmatch(name)
            if name.startswith(_GONE) or (match and bytes.fromhex(match[1]) not in referenced):
                try:
                    with translate_os_errors(self.folder / name):
                        self._remove(name)
                    removed.append(name)
                except CheckpointRefused as error:
                    refused = error
        if refused is not None:
            raise refused
        return tuple(removed)

    def discard(self, digest: Digest) -> None:
        """Delete a complete checkpoint, if it exists. Raises `CheckpointRefused`."""
        with translate_os_errors(self.folder / digest.hex()):
            self._remove(digest.hex())

    def _remove(self, name: str) -> None:
        """Rename before deleting, so a half-deleted tree is never mistaken for a checkpoint."""
        path = self.folder / name
        if not name.startswith(_GONE):
            with contextlib.suppress(FileNotFoundError):
                path.rename(self.folder / f"{_GONE}{name}")
            path = self.folder / f"{_GONE}{name}"
        if path.is_dir():
            shutil.rmtree(path)  # uses dir_fd and follows no symlinks
        else:
            path.unlink(missing_ok=True)


def check_claim(claim: DeclaredSize) -> None:
    """Validate declared sizes before downloading. Raises `CheckpointRefused`."""
    for number, what, limit in (
        (claim.manifest_bytes, "bytes", MANIFEST_BYTES_MAX),
        (claim.content_bytes, "bytes", CONTENT_BYTES_MAX),
        (claim.entries_count, "files and folders", ENTRIES_MAX),
    ):
        if not 0 <= number <= limit:
            raise CheckpointRefused(f"checkpoint has {number} {what}; the limit is {limit}")


def _written_bytes(folder: Path) -> int:
    def sizes() -> Iterator[int]:
        for parent, _, names in os.walk(folder):
            for name in names:
                with contextlib.suppress(FileNotFoundError):
                    yield os.stat(os.path.join(parent, name), follow_symlinks=False).st_blocks * 512

    return sum(sizes())


def _encode_claim(claim: DeclaredSize) -> bytes:
    sizes = (claim.manifest_bytes, claim.content_bytes, claim.entries_count)
    return encode_document((1, claim.digest, *sizes))


def _read_claim(folder: Path) -> DeclaredSize | None:
    try:
        document = decode_document(read_file(folder / CLAIM))
    except CredentialsError, PeerFault:
        return None
    match document:
        case (1, bytes(digest), int(manifest), int(content), int(entries)):
            return DeclaredSize(
                digest=Digest(digest),
                manifest_bytes=manifest,
                content_bytes=content,
                entries_count=entries,
            )
        case _:
            return None


def _write(path: Path, content: bytes) -> None:
    try:
        replace_file(path, content)
    except CredentialsError as error:
        raise CheckpointRefused(str(error)) from None

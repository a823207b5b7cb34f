"""Checkpoints on their way in: room for them, and which there are.

Its own file because it answers for the disk. `STATE_DIR/checkpoints/<digest>.part/` is a checkpoint
that is coming, `<digest>/` one that is whole and right; the rename between the two is the only way.
Room is taken before a byte travels and lasts as long as the folder, also across restarts. What is
removed is told by the caller, who reads it from the journal: age says nothing about whether a job
still needs its checkpoint. Everything here blocks: call it in threads.
"""

import contextlib
import os
import re
import shutil
from collections.abc import Callable, Collection, Container, Iterator
from pathlib import Path

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import PeerFault
from cluster.base.files import IdentityUnusable, read_file, replace_file, sync_folder
from cluster.base.structs import dataclass
from esnode.migration.checkpoints.disks import free_bytes
from esnode.migration.checkpoints.errors import CheckpointRefused, NoRoom, lines_for
from esnode.migration.checkpoints.manifest import (
    CONTENT_BYTES_MAX,
    ENTRIES_MAX,
    HASH_BYTES,
    MANIFEST_BYTES_MAX,
    Digest,
)
from esnode.migration.checkpoints.safe_open import FOLDER_MODE, Place

FOLDER = "checkpoints"
"""In the state folder."""
TREE = "tree"
MANIFEST = "manifest"
CLAIM = "claim"
PART = ".part"
BLOCK_BYTES = 4096
"""What each file takes at least, about."""
_NAME = re.compile(rf"([0-9a-f]{{{2 * HASH_BYTES}}})(\.part)?")
_GONE = ".gone-"


@dataclass(frozen=True, slots=True, kw_only=True)
class StagingLimits:
    """What checkpoints of others may take of this node's disk."""

    budget_bytes: int
    """All of them together."""
    free_bytes_min: int
    """What stays free for everybody else."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    """How large a checkpoint will be, told before it comes and checked against its manifest."""

    digest: Digest
    manifest_bytes: int
    content_bytes: int
    entries_count: int

    @property
    def room_bytes(self) -> int:
        """What it takes on a disk."""
        return self.manifest_bytes + self.content_bytes + BLOCK_BYTES * self.entries_count


@dataclass(frozen=True, slots=True, kw_only=True)
class Staged:
    """A checkpoint that lies here."""

    claim: Claim
    folder: Path
    is_whole: bool

    @property
    def tree(self) -> Place:
        """Where its files are."""
        return Place(base=self.folder, within=TREE)


class Staging:
    """The folder of checkpoints."""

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

    def claim(self, claim: Claim) -> Staged:
        """Take room for a checkpoint, or find the room that it has taken before.

        Raises:
            NoRoom: there is none.
            CheckpointRefused: the disk refuses, or the claim is none.
        """
        check_claim(claim)
        held = self.held()
        for one in held:
            if one.claim == claim:
                return one
            if one.claim.digest == claim.digest and one.is_whole:
                raise CheckpointRefused(f"{one.folder}: has other sizes than are claimed for it")
        self._check_room(f"checkpoint {claim.digest.hex()[:12]}", claim.room_bytes, held)
        part = self.folder / f"{claim.digest.hex()}{PART}"
        with lines_for(self.folder):
            self.folder.mkdir(mode=FOLDER_MODE, parents=True, exist_ok=True)
            self._remove(part.name)  # of a run that was killed before its claim was written
            part.mkdir(mode=FOLDER_MODE)
            _write(part / CLAIM, _encode_claim(claim))
            sync_folder(self.folder)
        return Staged(claim=claim, folder=part, is_whole=False)

    def check_room(self, content_bytes: int) -> None:
        """Whether there would be room now for as much that somebody has saved.

        Raises:
            NoRoom: there is none.
            CheckpointRefused: the disk refuses.
        """
        self._check_room("what it has saved", content_bytes, self.held())

    def _check_room(self, what: str, room_bytes: int, held: Collection[Staged]) -> None:
        limits = self._limits
        taken_bytes = sum(one.claim.room_bytes for one in held)
        left_bytes = limits.budget_bytes - taken_bytes
        if room_bytes > left_bytes:
            raise NoRoom(
                f"{what} needs {room_bytes} bytes and checkpoints may take"
                f" {max(left_bytes, 0)} more of {limits.budget_bytes}; wait until one is released,"
                " or allow more"
            )
        with lines_for(self.folder):
            existing = next(one for one in (self.folder, *self.folder.parents) if one.exists())
            promised_bytes = sum(
                max(one.claim.room_bytes - _written_bytes(one.folder), 0)
                for one in held
                if not one.is_whole
            )
            free_now_bytes = self._free(existing) - promised_bytes
        if free_now_bytes - room_bytes < limits.free_bytes_min:
            raise NoRoom(
                f"{what} needs {room_bytes} bytes, {self.folder} has"
                f" {max(free_now_bytes, 0)} free, of which {limits.free_bytes_min} stay free;"
                " free some of the disk"
            )

    def held(self) -> tuple[Staged, ...]:
        """What lies here, by digest; what has no claim is not finished and counts for nothing."""
        found = []
        for name in self._names():
            match = _NAME.fullmatch(name)
            if match is None:
                continue
            claim = _read_claim(self.folder / name)
            if claim is not None and claim.digest.hex() == match[1]:
                folder = self.folder / name
                found.append(Staged(claim=claim, folder=folder, is_whole=match[2] is None))
        return tuple(found)

    def find(self, digest: Digest) -> Staged | None:
        """One of them."""
        return next((one for one in self.held() if one.claim.digest == digest), None)

    def _names(self) -> list[str]:
        with lines_for(self.folder):
            try:
                return sorted(os.listdir(self.folder))
            except FileNotFoundError:
                return []

    def settle(self, staged: Staged) -> Staged:
        """A checkpoint of which everything was verified and is on disk becomes a whole one.

        Raises:
            CheckpointRefused: the disk refuses; it is still coming.
        """
        whole = self.folder / staged.claim.digest.hex()
        with lines_for(whole):
            sync_folder(staged.folder)
            staged.folder.rename(whole)
            sync_folder(self.folder)
        return Staged(claim=staged.claim, folder=whole, is_whole=True)

    def collect(self, referenced: Container[bytes]) -> tuple[str, ...]:
        """Remove all that nobody speaks of any more; the names of what went.

        Each is looked up just before it goes: what is asked for again meanwhile stays.

        Raises:
            CheckpointRefused: something cannot be removed. The rest has gone.
        """
        gone: list[str] = []
        refused: CheckpointRefused | None = None
        for name in self._names():
            match = _NAME.fullmatch(name)
            if name.startswith(_GONE) or (match and bytes.fromhex(match[1]) not in referenced):
                try:
                    with lines_for(self.folder / name):
                        self._remove(name)
                    gone.append(name)
                except CheckpointRefused as error:
                    refused = error
        if refused is not None:
            raise refused
        return tuple(gone)

    def _remove(self, name: str) -> None:
        """Under another name first: what is half gone is never taken for a checkpoint."""
        path = self.folder / name
        if not name.startswith(_GONE):
            with contextlib.suppress(FileNotFoundError):
                path.rename(self.folder / f"{_GONE}{name}")
            path = self.folder / f"{_GONE}{name}"
        if path.is_dir():
            shutil.rmtree(path)  # which follows no link, by way of dir_fd
        else:
            path.unlink(missing_ok=True)


def check_claim(claim: Claim) -> None:
    """Whether there may be a checkpoint of these sizes: before any of it is asked for.

    Raises:
        CheckpointRefused: not so.
    """
    for number, what, most in (
        (claim.manifest_bytes, "bytes", MANIFEST_BYTES_MAX),
        (claim.content_bytes, "bytes", CONTENT_BYTES_MAX),
        (claim.entries_count, "files and folders", ENTRIES_MAX),
    ):
        if not 0 <= number <= most:
            raise CheckpointRefused(f"a checkpoint of {number} {what}; at most {most} are taken")


def _written_bytes(folder: Path) -> int:
    def sizes() -> Iterator[int]:
        for above, _, names in os.walk(folder):
            for name in names:
                with contextlib.suppress(FileNotFoundError):
                    yield os.stat(os.path.join(above, name), follow_symlinks=False).st_blocks * 512

    return sum(sizes())


def _encode_claim(claim: Claim) -> bytes:
    sizes = (claim.manifest_bytes, claim.content_bytes, claim.entries_count)
    return encode_document((1, claim.digest, *sizes))


def _read_claim(folder: Path) -> Claim | None:
    try:
        document = decode_document(read_file(folder / CLAIM))
    except (IdentityUnusable, PeerFault):
        return None
    match document:
        case (1, bytes(digest), int(manifest), int(content), int(entries)):
            return Claim(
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
    except IdentityUnusable as error:
        raise CheckpointRefused(str(error)) from None

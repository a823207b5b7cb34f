"""A folder in the project that holds the submitted versions of its files. All calls block.

    .esnode-UID/
        files/DIGEST    Each content once, compressed. A list of files is such a content too.
        MARKER          The digest of a submission's list.
        MARKER.JOB      The digest of the list that the job's first start has settled.
        lock            Shared while files are added, and exclusive while files are pruned.
        pruned          Its time is that of the last pruning.

A list is a JSON object: `format` is 1, and `files` maps each path, relative to the job's folder, to
the first three fields of `KeptFile`. `links` maps each path that leads through a symbolic link to
its `link_target`. In a submission's list, `live` maps some files that are not kept to their
`files.fingerprint`. A list of 0.13.0 has neither `links` nor `live`.
"""

import contextlib
import errno
import json
import os
import re
import stat
import zlib
from collections.abc import Collection, Iterator, Mapping
from typing import Any, NamedTuple

from esnode.jobs.model.project import STORE_PREFIX
from esnode.jobs.project.files import FileVersion
from esnode.jobs.project.rules import FILES_MAX

_FORMAT = 1
_CONTENT_BYTES_MAX = 16 * 1024**2
"""Enough for a list of `FILES_MAX` files."""
_DIGEST = re.compile("[0-9a-f]{32}")
_NANOSECONDS_MAX = 2**63 - 1


class KeptFile(NamedTuple):
    """One file of a list."""

    digest: str
    modified_nanoseconds: int
    is_tracked: bool
    """By git."""
    link_target: str | None = None
    """As `files.link_target` returns it; None if unknown."""


class StoreDamaged(OSError):
    """A stored file exists, but does not have the content that it was given."""

    def __init__(self) -> None:
        super().__init__(errno.EIO, "the stored copy is damaged")


def digest_of(content: bytes) -> str:
    """Return the name of a content in the store."""
    import hashlib  # imported late: OpenSSL would stay in the memory of every supervisor

    return hashlib.sha256(content).hexdigest()[:32]


class Store:
    """The store of this process's user. Every method raises `OSError`."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.contents_folder = os.path.join(path, "files")

    @classmethod
    def create(cls, parent: str) -> Store:
        """Return the store in a folder, and make it if necessary."""
        store = cls(os.path.join(parent, f"{STORE_PREFIX}{os.geteuid()}"))
        for folder in store.path, store.contents_folder:
            _make_folder(folder)
        # Hides the store from a repository that is created around it later.
        if not os.path.exists(ignore_file := os.path.join(store.path, ".gitignore")):
            _write(ignore_file, b"*\n")
        return store

    @contextlib.contextmanager
    def locked(self, *, is_pruning: bool = False) -> Iterator[None]:
        """Keep a pruning from removing contents that a new list is about to name."""
        import fcntl  # imported late: Windows lacks it

        flags = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW
        with open(os.open(os.path.join(self.path, "lock"), flags, 0o600), "rb") as file:
            if is_pruning:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            else:
                with contextlib.suppress(OSError):  # a file system without locks is never pruned
                    fcntl.flock(file, fcntl.LOCK_SH)
            yield

    def digests(self) -> set[str]:
        """Return the names of the stored contents."""
        return set(os.listdir(self.contents_folder))

    def keep(
        self,
        version: FileVersion,
        *,
        is_tracked: bool,
        link_target: str | None = None,
        stored: Collection[str] = (),
    ) -> KeptFile:
        """Store a file's content, unless it is among the `stored` digests."""
        digest = digest_of(version.content)
        if digest not in stored:
            _write(f"{self.contents_folder}/{digest}", zlib.compress(version.content, 1))
        return KeptFile(digest, version.modified_nanoseconds, is_tracked, link_target)

    def content(self, digest: str) -> bytes:
        """Return a stored content."""
        path = f"{self.contents_folder}/{digest}"
        with contextlib.suppress(zlib.error):
            content = zlib.decompressobj().decompress(_read(path), _CONTENT_BYTES_MAX)
            if digest_of(content) == digest:
                return content
        # A power failure can empty a new file. The next recording must write it again.
        with contextlib.suppress(OSError):
            os.unlink(path)
        raise StoreDamaged

    def write_list(
        self, name: str, files: Mapping[str, KeptFile], live: Mapping[str, str] | None = None
    ) -> None:
        """Write a marker and its list, durably: without them, an edit would go unnoticed."""
        document = _list_document(files) | ({"live": live} if live else {})
        content = json.dumps(document, separators=(",", ":")).encode()
        digest = digest_of(content)
        if not os.path.exists(path := f"{self.contents_folder}/{digest}"):
            _write(path, zlib.compress(content, 1), is_durable=True)
        _write(os.path.join(self.path, name), digest.encode(), is_durable=True)

    def list_digest(self, name: str) -> str:
        """Return the digest in a marker. Raises `FileNotFoundError` only if there is no marker."""
        digest = _read(os.path.join(self.path, name)).decode(errors="replace")
        if not _DIGEST.fullmatch(digest):
            raise StoreDamaged
        return digest

    def read_list(self, digest: str) -> dict[str, KeptFile]:
        """Return the files of a list."""
        try:
            document = json.loads(self.content(digest))
            files = _files_of(document)
            is_valid = document["format"] == _FORMAT and all(map(_is_valid, files.values()))
        except FileNotFoundError, ValueError, KeyError, TypeError, AttributeError, RecursionError:
            raise StoreDamaged from None
        if not is_valid or len(files) > FILES_MAX:
            raise StoreDamaged
        return files

    def read_live_files(self, digest: str) -> dict[str, str]:
        """Return the fingerprint of each file that a list names without keeping it."""
        try:
            return dict(json.loads(self.content(digest)).get("live", {}).items())
        except ValueError, AttributeError, RecursionError:
            raise StoreDamaged from None


def own_list_name(marker: str, job_id: str) -> str:
    """Return the name of the marker that a job's first start writes."""
    return f"{os.path.basename(marker)}.{job_id}"


def read_job_list(marker: str, job_id: str) -> tuple[dict[str, KeptFile], bool]:
    """Return a job's files, and whether a start has settled them. Raises as `list_digest` does."""
    store = Store(os.path.dirname(marker))
    try:
        return store.read_list(store.list_digest(own_list_name(marker, job_id))), True
    except FileNotFoundError:
        return store.read_list(store.list_digest(os.path.basename(marker))), False


def _list_document(files: Mapping[str, KeptFile]) -> dict[str, object]:
    # 0.13.0 takes a file with a fourth field for damaged, but ignores another key.
    document = {"format": _FORMAT, "files": {name: file[:3] for name, file in files.items()}}
    if files and all(file.link_target is not None for file in files.values()):
        document["links"] = {
            name: file.link_target for name, file in files.items() if file.link_target
        }
    return document


def _files_of(document: dict[str, Any]) -> dict[str, KeptFile]:
    links = document.get("links")
    return {
        name: KeptFile(digest, time, is_tracked, None if links is None else links.get(name, ""))
        for name, (digest, time, is_tracked) in document["files"].items()
    }


def _is_valid(file: KeptFile) -> bool:
    is_time = type(file.modified_nanoseconds) is int
    is_time = is_time and abs(file.modified_nanoseconds) <= _NANOSECONDS_MAX
    return is_time and bool(_DIGEST.fullmatch(file.digest))


def _make_folder(path: str) -> None:
    """Give the folder its parent's group and mode, so that the parent's owner can delete it."""
    try:
        os.mkdir(path, 0o700)
    except FileExistsError:
        pass
    else:
        parent = os.stat(os.path.dirname(path))
        with contextlib.suppress(PermissionError):
            os.chown(path, -1, parent.st_gid)
        with contextlib.suppress(PermissionError):  # some file systems have no modes
            os.chmod(path, stat.S_IMODE(parent.st_mode) | stat.S_IRWXU)
    status = os.lstat(path)
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid():
        raise PermissionError(errno.EACCES, f"{path} is not a folder of yours")


def _read(path: str) -> bytes:
    """In a folder that others can write to, only the user's own files may decide what runs."""
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW), "rb") as file:
        status = os.fstat(file.fileno())
        if not stat.S_ISREG(status.st_mode) or status.st_uid != os.geteuid():
            raise PermissionError(errno.EACCES, "the stored copy belongs to another user")
        return file.read(min(status.st_size, _CONTENT_BYTES_MAX))


def _write(path: str, content: bytes, *, is_durable: bool = False) -> None:
    # Several hosts may write one content at once. The module `secrets` would load OpenSSL.
    temporary = f"{path}~{os.urandom(4).hex()}"  # noqa: TID251  # only a name
    try:
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(content)
            if is_durable:
                file.flush()
                os.fsync(file.fileno())
        os.rename(temporary, path)
    except BaseException:
        with contextlib.suppress(OSError):
            os.unlink(temporary)
        raise
    if is_durable:
        _flush_folder(os.path.dirname(path))


def _flush_folder(path: str) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        with contextlib.suppress(OSError):  # some file systems cannot flush a folder
            os.fsync(descriptor)
    finally:
        os.close(descriptor)

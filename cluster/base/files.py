"""Atomic writes and permission checks for key and certificate files.

Directories are 0700 and files 0600, owned by the reader or root. On Windows, ACLs have the same
effect. Looser permissions are rejected rather than repaired, because the key may have leaked.
"""

import contextlib
import errno
import os
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path

from cluster.base import system
from cluster.base.ids import ClusterName
from cluster.base.reserve import reserve_for

AUTHORITY_KEY = "authority.key"
AUTHORITY_CERTIFICATE = "authority.crt"
OPERATOR_KEY = "operator.key"
OPERATOR_CERTIFICATE = "operator.crt"
NODE_KEY = "node.key"
NODE_CHAIN = "node.crt"
"""The TLS chain: the node certificate, then its issuer's."""
ISSUER_KEY = "issuer.key"
ISSUER_CERTIFICATE = "issuer.crt"
"""Present on nodes that act as delegated issuers."""
SEEDS = "seeds"
"""One HOST:PORT per line. In an operator's directory, the default seeds for invites."""

FOLDER_MODE = 0o700
FILE_MODE = 0o600
FILE_BYTES_MAX = 64 * 1024


class CredentialsError(Exception):
    """A credential file or directory cannot be used."""


def authority_folder(config_home: Path, name: ClusterName) -> Path:
    """Return the operator's key directory; `config_home` is usually ``~/.config``."""
    return config_home / "esnode" / name


def node_folder(state_directory: Path) -> Path:
    """Return the directory of the node's key and certificates."""
    return state_directory / "identity"


def create_folder(folder: Path, files: Mapping[str, bytes]) -> None:
    """Atomically and durably create a directory containing `files`.

    Raises:
        CredentialsError: the directory exists or the write failed. Nothing has changed.
    """
    import tempfile  # imported late: every command imports this module

    with _translate_os_errors(folder):
        folder.parent.mkdir(mode=FOLDER_MODE, parents=True, exist_ok=True)
        staging = Path(tempfile.mkdtemp(prefix=f".{folder.name}-", dir=folder.parent))
        try:
            system.restrict_folder(staging)
            for name, content in files.items():
                _write_new(staging / name, content)
            sync_folder(staging)
            _rename_new(staging, folder)
        except BaseException:
            _discard(staging, files)
            raise
        sync_folder(folder.parent)


def replace_file(path: Path, content: bytes) -> None:
    """Atomically and durably replace a file.

    Raises:
        CredentialsError: the write failed.
    """
    with _translate_os_errors(path):
        atomic_write(path, content)
        sync_folder(path.parent)


def atomic_write(path: Path, content: bytes, *, mode: int = FILE_MODE, fsync: bool = True) -> None:
    """Replace a file by renaming a temporary file over it. Allows one writer per path at a time.

    The rename survives a power loss only after `sync_folder`. On a full disk, a write with `fsync`
    uses the reserve of its state directory.

    Raises:
        OSError: the file is unchanged.
    """
    write = partial(_write_and_rename, path, content, mode=mode, fsync=fsync)
    try:
        write()
    except OSError as error:
        reserve = reserve_for(error, path) if fsync else None
        if reserve is None:
            raise
        is_written = reserve.replace_with_spare(path, content, mode)
        if not is_written and not reserve.retry_write(write, len(content)):
            raise


def _write_and_rename(path: Path, content: bytes, *, mode: int, fsync: bool) -> None:
    temporary = path.with_name(f".{path.name}.new")
    temporary.unlink(missing_ok=True)  # left by a crash
    try:
        _write_new(temporary, content, mode=mode, fsync=fsync)
        temporary.replace(path)
    except BaseException:
        with contextlib.suppress(OSError):
            temporary.unlink()
        raise


def write_all(descriptor: int, data: bytes) -> None:
    """Write all of `data`, retrying short writes. An OSError may leave a partial write."""
    view = memoryview(data)
    while view:
        view = view[os.write(descriptor, view) :]


def read_file(path: Path, *, owner: Callable[[], int] = system.user_id) -> bytes:
    """Read a private file.

    Raises:
        CredentialsError: the file is missing, not regular, too large or accessible to others.
    """
    with _translate_os_errors(path):
        # O_NONBLOCK keeps a FIFO at this path from hanging the agent.
        descriptor = system.open_file(path, os.O_RDONLY | system.NONBLOCK)
        try:
            status = os.fstat(descriptor)
            if not stat.S_ISREG(status.st_mode):
                raise CredentialsError(f"{path}: is not a regular file")
            _check_private(path, status, FILE_MODE, owner())
            with os.fdopen(os.dup(descriptor), "rb") as file:
                content = file.read(FILE_BYTES_MAX + 1)
        finally:
            os.close(descriptor)
    if len(content) > FILE_BYTES_MAX:
        raise CredentialsError(
            f"{path}: is larger than {FILE_BYTES_MAX} bytes, the limit for credential files"
        )
    if not content:
        raise CredentialsError(f"{path}: is empty; restore it from a backup")
    return content


def read_optional_file(path: Path, *, owner: Callable[[], int] = system.user_id) -> bytes | None:
    """Like `read_file`, but return None for a missing file, such as an offline key."""
    return read_file(path, owner=owner) if os.path.lexists(path) else None


def is_present(path: Path) -> bool:
    """Like `Path.exists`, but raise `OSError` if that is unknown, as after an I/O error."""
    try:
        path.stat()
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            raise
        return False
    return True


def matching_files(folder: Path, pattern: str) -> list[Path]:
    """Like a sorted `Path.glob`, but raise `OSError` if an existing folder cannot be listed."""
    with contextlib.suppress(FileNotFoundError, NotADirectoryError):
        return sorted(path for path in folder.iterdir() if path.match(pattern))
    return []


def check_folder(folder: Path, *, owner: Callable[[], int] = system.user_id) -> None:
    """Raise `CredentialsError` unless the directory exists and is private."""
    with _translate_os_errors(folder):
        status = os.stat(folder)
        if not stat.S_ISDIR(status.st_mode):
            raise CredentialsError(f"{folder}: is not a directory")
        _check_private(folder, status, FOLDER_MODE, owner())


def _check_private(path: Path, status: os.stat_result, expected_mode: int, owner: int) -> None:
    if problem := system.privacy_problem(path, status, expected_mode, owner):
        raise CredentialsError(f"{path}: {problem}")


def _write_new(path: Path, content: bytes, *, mode: int = FILE_MODE, fsync: bool = True) -> None:
    descriptor = system.create_file(path, mode)
    try:
        write_all(descriptor, content)
        if fsync:
            os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _rename_new(staging: Path, folder: Path) -> None:
    try:
        staging.rename(folder)
    except FileExistsError, NotADirectoryError:
        raise _exists_error(folder) from None
    except OSError:
        # File systems report a non-empty target with different errno values.
        if folder.exists():
            raise _exists_error(folder) from None
        raise


def _exists_error(folder: Path) -> CredentialsError:
    return CredentialsError(f"{folder}: already exists; move it away first")


def _discard(folder: Path, names: Iterable[str]) -> None:
    with contextlib.suppress(OSError):
        for name in names:
            (folder / name).unlink(missing_ok=True)
        folder.rmdir()


def sync_folder(folder: Path) -> None:
    """Flush a directory's entries to disk."""
    system.sync_folder(folder)


@contextlib.contextmanager
def _translate_os_errors(path: Path) -> Iterator[None]:
    """Convert OSError to `CredentialsError`."""
    try:
        yield
    except FileNotFoundError:
        raise CredentialsError(f"{path}: is missing") from None
    except OSError as error:
        raise CredentialsError(f"{path}: {error.strerror or 'cannot be used'}") from None

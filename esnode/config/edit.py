"""Edit a configuration file, preserving its comments and key order."""

import os
import stat
import tempfile
from collections.abc import Callable, Iterable, MutableMapping
from contextlib import suppress
from pathlib import Path

import tomlkit
from tomlkit.exceptions import TOMLKitError
from tomlkit.items import Table

from cluster.base import system
from esnode.base.inputs.documents import parse_toml
from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.files import read_file
from esnode.config.keys import KEYS
from esnode.config.load import SYSTEM_FILE, ConfigError, load, unknown_key
from esnode.config.schema import Key
from esnode.config.sockets import check_socket_url, is_remote_socket
from esnode.config.values import Address, without_credentials

EditCheck = Callable[[Path], None]
"""Receives a valid copy of the edited file, and raises `ConfigError` to refuse the edit."""


def set_keys(file: Path, changes: dict[str, str], check: EditCheck | None = None) -> None:
    """Write `changes` (key name to value in flag syntax) to `file`, creating it if needed.

    The result is validated, then replaces the file atomically with the same mode and owner. A new
    file has mode 0600 because it may later contain a token. The system's file is the exception,
    because every user's commands read it: it is created with mode 0644, and closed to other users
    when a secret is written to it.

    Raises:
        ConfigError: a key or value is invalid, or the file is not TOML or not writable.
    """
    document = _parse(file)
    for name, value in changes.items():
        _set(document, name, value)
    has_secret = any(_is_secret(name, value) for name, value in changes.items())
    _replace(file, tomlkit.dumps(document), check, has_secret=has_secret)


def unset_keys(file: Path, names: Iterable[str], check: EditCheck | None = None) -> list[str]:
    """Remove settings under any of their names, and return those that the file had.

    An unknown key can be removed too, because it keeps the agent from starting.

    Raises:
        ConfigError: a key is neither known nor in the file, or the rest would be invalid.
    """
    document = _parse(file)
    removed = []
    for name in names:
        aliases = [alias for alias, _ in KEYS[name].file_aliases] if name in KEYS else []
        # A list, because every spelling must go.
        if [spelling for spelling in (name, *aliases) if _remove(document, spelling)]:
            removed.append(name)
        elif name not in KEYS:
            raise ConfigError([unknown_key(name, KEYS)])
    if removed:
        _replace(file, tomlkit.dumps(document), check, has_secret=False)
    return removed


def _remove(document: tomlkit.TOMLDocument, name: str) -> bool:
    table_name, _, key_in_table = name.rpartition(".")
    table = document.get(table_name) if table_name else document
    if not isinstance(table, MutableMapping) or key_in_table not in table:
        return False
    del table[key_in_table]
    return True


def _parse(file: Path) -> tomlkit.TOMLDocument:
    try:
        text = _read(file)
        parse_toml(text)  # applies the limits
        return tomlkit.parse(text)
    except OSError as error:
        raise ConfigError([f"{file}: cannot be edited: {error.strerror}"]) from None
    except (ValueError, TOMLKitError, RecursionError) as error:
        raise ConfigError([f"{file}: cannot be edited: {error}"]) from None


def _is_secret(name: str, text: str) -> bool:
    return bool(text) and (KEYS[name].is_secret or without_credentials(text) != text)


def _mode(file: Path, old_status: os.stat_result | None, *, has_secret: bool) -> int:
    """Return the mode of the edited file, whatever the umask."""
    is_system = file.resolve() == SYSTEM_FILE.resolve()
    if old_status is None:
        return 0o644 if is_system and not has_secret else 0o600
    mode = old_status.st_mode & 0o777
    return mode & ~stat.S_IRWXO if is_system and has_secret else mode


def _read(file: Path) -> str:
    """Return the file's text; empty if the file does not exist."""
    try:
        mode = os.stat(file).st_mode
    except FileNotFoundError:
        return ""
    if not stat.S_ISREG(mode):
        raise ConfigError([f"{file}: cannot be edited: it is not a regular file"])
    return read_file(file, streams=False)


def _set(document: tomlkit.TOMLDocument, name: str, text: str) -> None:
    """Validate one setting and put it in the document, in place of any older name of it."""
    for key in KEYS.values():
        if name in dict(key.file_aliases):
            raise ConfigError([f"{name}: is an older name; set {key.name} instead"])
    if name not in KEYS:
        raise ConfigError([unknown_key(name, KEYS)])
    key = KEYS[name]
    try:
        value = _as_toml(key, text)
        if name == "socket" and is_remote_socket(text):  # not checked on load: agents ignore it
            check_socket_url(text)
    except BadValue as error:
        shown = "the value" if key.is_secret else without_credentials(repr(text))
        raise ConfigError([f"{name}: {shown} {error}"]) from None

    # A dotted name, `TABLE.KEY`, is stored in that table.
    table_name, _, key_in_table = name.rpartition(".")
    target: tomlkit.TOMLDocument | Table = document
    if table_name:
        table = document.setdefault(table_name, tomlkit.table())
        if not isinstance(table, Table):
            raise ConfigError([f"{table_name}: is not a table in this file; make it one first"])
        target = table
    for alias, _ in key.file_aliases:
        target.pop(alias, None)
    target[key_in_table] = value


def _as_toml(key: Key, text: str) -> object:
    """Convert flag text to a TOML value; quantities keep their unit."""
    match value := key.parse(text):
        case None:
            return ""
        case bool() | int():
            return value
        case float():
            try:
                number = float(text)
            except ValueError:  # keep the unit
                return text.strip()
            return int(number) if number.is_integer() else number
        case str():
            return value
        case Address():
            return str(value)
        case tuple() if key.name == "tags":
            return dict(value)
        case tuple():
            return list(value)
        case _:
            return str(value)


def _replace(file: Path, text: str, check: EditCheck | None, *, has_secret: bool) -> None:
    """Write a temporary file, check that it loads, and rename it over the original."""
    try:
        old_status = file.stat() if file.exists() else None
        handle, name = tempfile.mkstemp(dir=file.resolve().parent, prefix=f".{file.name}.")
    except OSError as error:
        raise ConfigError([f"{file}: cannot be written: {error.strerror}"]) from None
    temporary = Path(name)
    try:
        with os.fdopen(handle, "w", encoding="utf-8") as stream:
            stream.write(text)
            stream.flush()
            os.fsync(stream.fileno())
        load(flags={}, environment={}, file=temporary)
        if check is not None:
            check(temporary)
        if old_status is not None and not system.IS_WINDOWS:
            owner = (old_status.st_uid, old_status.st_gid)
            if owner != (os.geteuid(), os.getegid()):
                # An agent that does not run as root must still be able to read its file.
                with suppress(PermissionError):
                    os.chown(temporary, *owner)
        temporary.chmod(_mode(file, old_status, has_secret=has_secret))
        temporary.replace(file.resolve())
    except ConfigError as error:
        raise ConfigError(
            [problem.replace(str(temporary), str(file)) for problem in error.problems]
        ) from None
    except OSError as error:
        raise ConfigError([f"{file}: cannot be written: {error.strerror}"]) from None
    finally:
        temporary.unlink(missing_ok=True)

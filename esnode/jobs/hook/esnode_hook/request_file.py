"""The file that asks the hook to save."""

from __future__ import annotations

import json
from pathlib import Path
from typing import NamedTuple

from .files import read_document, replace_file
from .formats import REQUEST_SCHEMA


class Request(NamedTuple):
    """A request to save at the next step."""

    id: str
    then_exit: bool
    awaits_stop: bool = False
    """The requester will send a stop signal after the save, and the exit is to wait for that."""


def write_request(
    path: Path | str, *, request_id: str, then_exit: bool, awaits_stop: bool = False
) -> None:
    """Ask for a save. The hook answers each id once; removing the file withdraws the request.

    Raises:
        OSError: the file cannot be written.
    """
    fields = {
        "schema": REQUEST_SCHEMA,
        "id": request_id,
        "then_exit": then_exit,
        "awaits_stop": awaits_stop,
    }
    replace_file(Path(path), json.dumps(fields).encode(), mode=0o644)


def read_request(path: Path) -> Request | None:
    """Return the request in a file; None if there is no valid request."""
    fields = read_document(path, REQUEST_SCHEMA)
    if fields is None or not isinstance(fields.get("id"), str):
        return None
    return Request(
        fields["id"],
        then_exit=fields.get("then_exit") is True,
        awaits_stop=fields.get("awaits_stop") is True,
    )

"""A job as it travels: what is to be run, as whom, and since when it waits.

Pure. Its own file because these bytes are what a run right names by digest: one job has one text.
What is read here comes from another node, and is judged like a submitter's. It must not know how it
travels.
"""

import json
from typing import Any

from cluster.base.errors import Malformed
from cluster.base.structs import dataclass
from cluster.rack.migration.messages import DATA_BYTES_MAX, WORK_BYTES_MAX
from esnode.workloads.job import Job, Owner
from esnode.workloads.runnable import PATHS_MAX
from esnode.workloads.spec import JobSpec
from esnode.workloads.spec_parser import SpecRefused, document_of, spec_of

MOVES_MAX = 8
_FORMAT = 1
_ID_MAX = 2**32 - 2
_GROUPS_MAX = 1024
_NAME_CHARACTERS_MAX = 256


class TooLarge(Exception):
    """A job that does not fit a message; one line."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Work:
    """One job without its place."""

    spec: JobSpec
    owner: Owner
    waits_since_unix_seconds: float
    moved_unix_seconds: tuple[float, ...] = ()
    """When it was moved before, the latest last: its next owner damps by that too."""
    paths: tuple[str, ...] = ()
    """What its command names and its present node has: its next one must have it too."""
    saved_bytes: int | None = None
    """What it had saved when it was to leave, and needs room; None where that is not known."""
    is_room_wanted: bool = False
    """It has no free place anywhere, and comes first: others are to make room for it."""


def encode_work(
    job: Job,
    now_unix_seconds: float,
    paths: tuple[str, ...] = (),
    saved_bytes: int | None = None,
    *,
    is_room_wanted: bool = False,
) -> bytes:
    """The text of a job that is moved now; `paths` are the files that it needs.

    Raises:
        TooLarge: it cannot be sent.
    """
    assert job.spec is not None
    owner = job.owner
    document = {
        "format": _FORMAT,
        "spec": document_of(job.spec),
        "uid": owner.uid,
        "gid": owner.gid,
        "groups": list(owner.groups),
        "user": owner.user,
        "waits_since": job.waits_since_unix_seconds,
        "moved": [*job.moved_unix_seconds, *([now_unix_seconds] if job.attempt else [])][
            -MOVES_MAX:
        ],
        "paths": list(paths),
        "saved_bytes": saved_bytes,
        **({"room_wanted": True} if is_room_wanted else {}),
    }
    data = json.dumps(document, separators=(",", ":"), sort_keys=True).encode()
    if len(data) > WORK_BYTES_MAX:
        raise TooLarge(
            f"its spec takes {len(data)} bytes; at most {WORK_BYTES_MAX} can go to another node"
        )
    return data


def decode_work(data: bytes) -> Work:
    """A job from its text.

    Raises:
        Malformed: it is none that this version can run; one line.
    """
    try:
        document: dict[str, Any] = json.loads(data)
        if document["format"] != _FORMAT:
            raise Malformed("a job of a later version: update this agent")
        owner = Owner(
            uid=_id(document["uid"]),
            gid=_id(document["gid"]),
            groups=tuple(map(_id, document["groups"][:_GROUPS_MAX])),
            user=_name(document["user"]),
        )
        return Work(
            spec=spec_of(document["spec"]),
            owner=owner,
            waits_since_unix_seconds=_time(document["waits_since"]),
            moved_unix_seconds=tuple(map(_time, document.get("moved", [])[-MOVES_MAX:])),
            paths=tuple(map(_path, document.get("paths", [])[:PATHS_MAX])),
            saved_bytes=_size(document.get("saved_bytes")),
            is_room_wanted=document.get("room_wanted") is True,
        )
    except (ValueError, KeyError, TypeError, ArithmeticError, RecursionError):
        raise Malformed("not a job") from None
    except SpecRefused as refused:
        raise Malformed(f"its spec is refused here: {refused}") from None


def encode_owner(owner: Owner) -> bytes:
    """Whose job is looked a place for: not every node runs everybody's."""
    return json.dumps([_FORMAT, owner.uid, owner.user], separators=(",", ":")).encode()


def decode_owner(data: bytes) -> Owner:
    """The same from its text.

    Raises:
        Malformed: it is none.
    """
    try:
        document = json.loads(data)
    except (ValueError, RecursionError):
        document = None
    match document:
        case [int(), int() as uid, str() as user, *_]:
            return Owner(uid=_id(uid), gid=0, user=_name(user))
        case _:
            raise Malformed("not a user")


def _id(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value <= _ID_MAX:
        raise Malformed("not the id of a user or group")
    return value


def _path(value: object) -> str:
    if not isinstance(value, str) or not value.startswith("/") or "\0" in value:
        raise Malformed("not a path")
    return value


def _size(value: object) -> int | None:
    if value is None:
        return None
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value <= DATA_BYTES_MAX:
        raise Malformed("not a size")
    return value


def _time(value: object) -> float:
    if not isinstance(value, int | float) or not 0.0 <= value < 2**40:
        raise Malformed("a job with a time that cannot be")
    return float(value)


def _name(value: object) -> str:
    if not isinstance(value, str) or len(value) > _NAME_CHARACTERS_MAX or not value.isprintable():
        raise Malformed("not the name of a user")
    return value

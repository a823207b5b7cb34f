"""The wire format of a migrating job.

The encoding is canonical because the ownership token contains its digest. Decoded jobs are
untrusted and validated like submissions.

The *ownership token* is the source's signed grant of the job to the destination. The encoded job is
a JSON object, and is called `work` in the migration messages.
"""

import json
import math
from dataclasses import asdict, field
from functools import partial
from typing import Any

from cluster.base.errors import Malformed
from cluster.base.rows import printable
from cluster.base.structs import dataclass, replace
from cluster.migration.messages import DATA_BYTES_MAX, REASON_CHARACTERS_MAX, WORK_BYTES_MAX
from esnode.base.decoding import convert
from esnode.base.user_checks import check_user_files
from esnode.jobs.model.caller import FILES_MAX, caller_process
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.records import JobHistory
from esnode.jobs.model.spec import JobSpec, newest_field
from esnode.jobs.model.spec_parser import SpecRefused, document_of, spec_of
from esnode.jobs.process.file_versions import Versions, acceptable_versions
from esnode.jobs.process.runnable import PATHS_MAX, named_paths
from esnode.model.job_states import Phase
from esnode.model.uncoded_text import is_spec_rejection

MOVES_MAX = 8
"""How many of a job's latest migration times are sent."""
_FORMAT = 1
_CONTAINER_KEY = "owns_container"
"""Agents up to 0.11.0 add this key to the spec of a container job, also in stored backups."""
_ID_MAX = 2**32 - 2
_GROUPS_MAX = 1024
_NAME_CHARACTERS_MAX = 256


class JobTooLarge(Exception):
    """The encoded job exceeds the message size limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MigratingJob:
    """The node-independent part of a job."""

    spec: JobSpec
    owner: Owner
    waits_since_unix_seconds: float
    moved_unix_seconds: tuple[float, ...] = ()
    """Times of earlier migrations, oldest first, for rate limiting on the destination."""
    paths: tuple[str, ...] = ()
    """Paths in the command that exist on the source and must exist on the destination."""
    saved_bytes: int | None = None
    """Estimated checkpoint size; None if unknown."""
    is_room_wanted: bool = False
    """No node has free capacity, so the destination should preempt for this job."""
    history: JobHistory | None = None
    """None for a job that has never run."""
    versions: Versions = field(default_factory=dict)
    """The versions of the job's files that the destination may have."""


def encode_job(
    job: Job,
    now_unix_seconds: float,
    paths: tuple[str, ...] = (),
    saved_bytes: int | None = None,
    *,
    is_room_wanted: bool = False,
    versions: Versions | None = None,
) -> bytes:
    """Encode a job for migration; `paths` are its required files. Raises `JobTooLarge`."""
    assert job.spec is not None
    owner = job.owner
    moved = list(job.moved_unix_seconds)
    if job.attempt:  # placing a job that never started here does not count as a move
        moved.append(now_unix_seconds)
    document = {
        "format": _FORMAT,
        "spec": document_of(job.spec),
        "uid": owner.uid,
        "gid": owner.gid,
        "groups": list(owner.groups),
        "user": owner.user,
        "waits_since": job.waits_since_unix_seconds,
        "moved": moved[-MOVES_MAX:],
        "paths": list(paths),
        "saved_bytes": saved_bytes,
        **({"history": asdict(job.history)} if job.history.attempts else {}),
        **({"room_wanted": True} if is_room_wanted else {}),
        **({"versions": versions} if versions else {}),
    }
    return _encoded(document)


async def versions_of(spec: JobSpec, owner: Owner, *, has_run: bool) -> Versions:
    """Read the job's files on this node. The caller must use `files_deadline`."""
    if not caller_process(dict(spec.environment)).files:
        return {}
    return await check_user_files(partial(acceptable_versions, spec, owner, has_run=has_run))


async def encode_for_check(
    spec: JobSpec, owner: Owner, saved_bytes: int | None = None, *, has_run: bool = False
) -> bytes:
    """Encode a job without its arguments and environment; empty if it is too large."""
    paths = await check_user_files(named_paths, spec)
    versions = await versions_of(spec, owner, has_run=has_run)
    environment = tuple(pair for pair in spec.environment if pair[0] == "PATH")
    command = spec.command[:1]
    if container := container_command(spec.command):
        command = (*(word for word in container.client if "=" not in word), "run", "IMAGE")
    reduced = replace(spec, name="check", command=command, environment=environment)
    job = Job(id=JobId("0"), epoch=1, phase=Phase.QUEUED, spec=reduced, owner=owner)
    try:
        return encode_job(job, 0.0, paths, saved_bytes, versions=versions)
    except JobTooLarge:
        return b""


def with_history(work: bytes, job: Job) -> bytes:
    """Update an encoded job's totals, which are final only once the job has stopped."""
    if not job.history.attempts:
        return work
    try:
        return _encoded(json.loads(work) | {"history": asdict(job.history)})
    except JobTooLarge:
        return work


def why_newer_agent_is_needed(spec: JobSpec) -> str:
    """Return why an agent of an earlier release refuses a job; empty if none would."""
    key = newest_field(spec)
    return "" if key is None else f"the agent needs an upgrade for `{key.path}`"


def explain_refusal(reason: str, spec: JobSpec) -> str:
    """Replace an older agent's complaint about an unknown field with the remedy."""
    if not is_spec_rejection(reason):
        return reason
    return why_newer_agent_is_needed(spec) or reason


def _spec_of(document: object) -> JobSpec:
    if isinstance(document, dict):
        document.pop(_CONTAINER_KEY, None)
    return spec_of(document)


def _encoded(document: dict[str, Any]) -> bytes:
    data = json.dumps(document, separators=(",", ":"), sort_keys=True).encode()
    if len(data) > WORK_BYTES_MAX:
        raise JobTooLarge(
            f"the job spec is {len(data)} bytes; the limit for migration is {WORK_BYTES_MAX}"
        )
    return data


def decode_job(data: bytes) -> MigratingJob:
    """Decode a migrating job. Raises `Malformed` if it is invalid or in a newer format."""
    try:
        document: dict[str, Any] = json.loads(data)
        if document["format"] != _FORMAT:
            raise Malformed("the job is from a later version; upgrade the destination's agent")
        owner = Owner(
            uid=_id(document["uid"]),
            gid=_id(document["gid"]),
            groups=tuple(map(_id, document["groups"][:_GROUPS_MAX])),
            user=_name(document["user"]),
        )
        return MigratingJob(
            spec=_spec_of(document["spec"]),
            owner=owner,
            waits_since_unix_seconds=_time(document["waits_since"]),
            moved_unix_seconds=tuple(map(_time, document.get("moved", [])[-MOVES_MAX:])),
            paths=tuple(map(_path, document.get("paths", [])[:PATHS_MAX])),
            saved_bytes=_size(document.get("saved_bytes")),
            is_room_wanted=document.get("room_wanted") is True,
            history=_history(document["history"]) if "history" in document else None,
            versions=_versions(document.get("versions", {})),
        )
    except ValueError, KeyError, TypeError, ArithmeticError, RecursionError:
        raise Malformed("malformed job") from None
    except SpecRefused as refused:
        raise Malformed(f"the destination rejects the job spec: {refused}") from None


def encode_owner(owner: Owner) -> bytes:
    """Encode the job owner for a capacity request, since admission depends on the user."""
    return json.dumps([_FORMAT, owner.uid, owner.user], separators=(",", ":")).encode()


def decode_owner(data: bytes) -> Owner:
    """Decode the job owner of a capacity request. Raises `Malformed`."""
    try:
        document = json.loads(data)
    except ValueError, RecursionError:
        document = None
    match document:
        case [int(), int() as uid, str() as user, *_]:
            return Owner(uid=_id(uid), gid=0, user=_name(user))
        case _:
            raise Malformed("malformed job owner")


def _history(value: object) -> JobHistory:
    """Validate a peer's job history, and shorten its texts and make them printable."""
    history = convert(value, JobHistory, ValueError)
    amounts = (history.energy_joules or 0.0, history.tokens or 0.0, history.limit_used_seconds)
    counts = (history.attempts, history.requeues, history.crashes)
    are_counts_valid = all(0 <= count <= _ID_MAX for count in counts)
    if not are_counts_valid or not all(map(math.isfinite, amounts)):
        raise Malformed("invalid job history")
    if not 0 <= (history.total_run_seconds or 0.0) <= _ID_MAX:
        raise Malformed("invalid job history")
    if history.gpu_use and not history.gpu_use.is_valid:
        raise Malformed("invalid job history")

    # The call only validates the time.
    _time(history.progress_lost_unix_seconds or 0.0)
    if evidence := history.checkpoint:
        # 2**53 is the bound up to which a float holds every integer exactly.
        if not 0 <= (evidence.saved_step or 0) <= 2**53:
            raise Malformed("invalid job history")
        summary = printable(evidence.summary[:REASON_CHARACTERS_MAX])
        reason = printable(evidence.verdict_reason[:REASON_CHARACTERS_MAX])
        evidence = replace(evidence, summary=summary, verdict_reason=reason)
        history = replace(history, checkpoint=evidence)
    return replace(history, progress_lost=printable(history.progress_lost[:REASON_CHARACTERS_MAX]))


def _versions(value: object) -> Versions:
    versions = convert(value, dict[str, tuple[str, ...]], ValueError)
    return {_path(path): versions[path] for path in list(versions)[:FILES_MAX]}


def _id(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value <= _ID_MAX:
        raise Malformed("invalid user or group id")
    return value


def _path(value: object) -> str:
    if not isinstance(value, str) or not value.startswith("/") or "\0" in value:
        raise Malformed("invalid path")
    return value


def _size(value: object) -> int | None:
    if value is None:
        return None
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value <= DATA_BYTES_MAX:
        raise Malformed("invalid checkpoint size")
    return value


def _time(value: object) -> float:
    if not isinstance(value, int | float) or not 0.0 <= value < 2**40:
        raise Malformed("invalid job timestamp")
    return float(value)


def _name(value: object) -> str:
    if not isinstance(value, str) or len(value) > _NAME_CHARACTERS_MAX or not value.isprintable():
        raise Malformed("invalid user name")
    return value

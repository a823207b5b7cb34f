"""Serves the requests that change a job's time limit, or many jobs at once."""

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Annotated, Literal

import msgspec
import trio

from esnode.agent.api.access.requests import set_subject
from esnode.agent.api.request_body import BadRequest, json_body
from esnode.agent.api.web import Request
from esnode.jobs.cluster.queries.matching import select_in_thread
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.name_patterns import matches_name
from esnode.jobs.model.references import is_in_selection
from esnode.jobs.model.spec import PRIORITY_MAX
from esnode.jobs.model.time_limits import LIMIT_SECONDS_MAX
from esnode.jobs.time_limit_change import change_time_limit
from esnode.model.documents.jobs import ChangedJobs
from esnode.model.routes.jobs import CHANGE_JOBS

STOP_UNCONFIRMED = (
    "no peer has confirmed the stop yet. If the job's node dies before it reaches a peer, "
    "`esnode cluster recover` can start the job again."
)
_AUDITED_JOBS_MAX = 250
_CONFIRM_SECONDS = 15.0
"""For all jobs together; shorter than the client's timeout."""
_Text = Annotated[str, msgspec.Meta(min_length=1, max_length=200)]


class _TimeLimit(msgspec.Struct, forbid_unknown_fields=True):
    seconds: Annotated[float, msgspec.Meta(ge=0, le=LIMIT_SECONDS_MAX)]
    is_added: bool = False

    def __str__(self) -> str:
        return f"time limit: {'+' if self.is_added else ''}{self.seconds:.0f} s"


class _Change(msgspec.Struct, forbid_unknown_fields=True):
    """A misspelt field is refused, because it would otherwise select every job."""

    names: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=64)] = ()
    state: Literal["queued", "running", "stopped"] | None = None
    cancel: _Text | None = None
    priority: Annotated[int, msgspec.Meta(ge=0, le=PRIORITY_MAX)] | None = None
    time_limit: _TimeLimit | None = None

    def __post_init__(self) -> None:
        if sum(value is not None for value in (self.cancel, self.priority, self.time_limit)) != 1:
            raise ValueError("give exactly one of cancel, priority and time_limit")
        if not (self.cancel or "").isprintable():
            raise ValueError("cancel: must be printable text")


async def set_time_limit(request: Request, workloads: WorkloadManager, job_id: JobId) -> str:
    """Apply an authorized request, and return the change for the audit log."""
    limit = await _body_as(request, _TimeLimit)
    await change_time_limit(workloads, job_id, limit.seconds, is_added=limit.is_added)
    return str(limit)


async def change_many(
    request: Request, workloads: WorkloadManager, owner: Owner, by: str
) -> ChangedJobs:
    """Apply a request that is authorized for the jobs of `owner`."""
    change = await _body_as(request, _Change)

    def candidates() -> Iterator[Job]:
        return (
            job
            for job in workloads.job_table
            if (job.awaits_resume if change.state == "stopped" else job.is_held)
            and (job.owner.uid, job.owner.user) == (owner.uid, owner.user)
            and is_in_selection(job.name, job.phase, (), change.state)
        )

    def is_named(name: str) -> bool:
        return any(matches_name(pattern, name) for pattern in change.names)

    names: set[str] = set()
    if change.names:
        names = set(await select_in_thread({job.name for job in candidates()}, is_named))

    def select() -> list[JobId]:
        return [job.id for job in candidates() if not change.names or job.name in names]

    warning = None
    if change.time_limit is not None:
        changed = await _set_time_limits(workloads, select(), change.time_limit)
        detail = str(change.time_limit)
    elif change.priority is not None:
        changed = await workloads.set_priorities(select(), change.priority)
        detail = f"priority: {change.priority}"
    else:
        changed = await workloads.cancel_all(select, by=by, reason=change.cancel or "")
        detail = "purpose: cancel"
        warning = None if await _are_stops_confirmed(workloads, changed) else STOP_UNCONFIRMED
    subject = f"{len(changed)} of the jobs of {owner.user or owner.uid} ({detail})"
    set_subject(request, subject, *changed[:_AUDITED_JOBS_MAX])
    return ChangedJobs(schema=CHANGE_JOBS.schema, changed=list(changed), stop_warning=warning)


async def _are_stops_confirmed(workloads: WorkloadManager, job_ids: list[JobId]) -> bool:
    with trio.move_on_after(_CONFIRM_SECONDS):
        for job in filter(None, map(workloads.job_table.get, job_ids)):
            if not await workloads.deps.cluster.confirm_stop(job):
                return False
        return True
    return False


async def _set_time_limits(
    workloads: WorkloadManager, job_ids: list[JobId], limit: _TimeLimit
) -> list[JobId]:
    changed = []
    for job_id in job_ids:
        with suppress(JobRefused):  # a request for that job alone gives the reason
            await change_time_limit(workloads, job_id, limit.seconds, is_added=limit.is_added)
            changed.append(job_id)
    return changed


async def _body_as[Body](request: Request, kind: type[Body]) -> Body:
    try:
        # `json_body` has its own type of float, which msgspec does not convert.
        return msgspec.json.decode(json.dumps(await json_body(request)), type=kind)
    except msgspec.DecodeError as error:
        raise BadRequest(f"the body: {error}") from None

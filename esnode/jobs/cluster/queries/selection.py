"""Filters, folds, orders and cuts a list of jobs, in that order. No I/O.

A node applies these steps to its own jobs, and the asking agent applies them again to all answers.
A list has three *parts*: the jobs that run, those that wait, and those that have ended. A *sweep*
is one user's waiting or ended jobs in the same state, whose names differ only in their numbers.
"""

import sys
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

from cluster.base.ids import SHORT_CHARACTERS
from cluster.base.structs import replace
from esnode.jobs.cluster.queries.listing_wire import (
    LAST_RANK,
    PARTS,
    RESPONSE_BYTES_MAX,
    RESPONSE_JOBS_MAX,
    JobList,
    JobListRequest,
    ListedJob,
    Position,
    encoded_bytes,
)
from esnode.jobs.document import JobView, state_word
from esnode.jobs.model.end_reason import why_ended
from esnode.jobs.model.job import Job
from esnode.jobs.model.list_filter import is_limit_code, names_found, state_words, sweep_pattern
from esnode.model.job_states import (
    UNSUCCESSFUL_JOB_STATES,
    JobState,
    Phase,
)

RUNNING, WAITING, ENDED = range(len(PARTS))
_FOLDED_JOBS_MIN = 4
_position = attrgetter("position")


class Entry[Row](NamedTuple):
    """What the steps need to know about a job. It is much cheaper than the job's row."""

    row: Row
    position: Position
    user: str
    name: str
    states: frozenset[str]
    sweep: str
    """Equal for the jobs of a sweep; empty for a job that keeps its own row."""
    reason: str
    job_count: int = 1
    """Above 1 if the entry stands for a sweep."""
    do_reasons_differ: bool = False


def entry_of_job(view: JobView) -> Entry[Job]:
    """Return the entry of one of this node's jobs. A waiting job still lacks its queue position."""
    job = view.job
    why = why_ended(job)
    states = state_words(
        state_word(view),
        is_cancelled=job.is_cancelled,
        is_at_limit=is_limit_code(why and why.code),
    )
    user = job.owner.user or str(job.owner.uid)
    if job.phase in (Phase.ENDED, Phase.QUEUED):
        sweep = _sweep(user, job.name, states, job.spec and job.spec.gpu_count, why)
    else:
        sweep = ""
    if job.phase is Phase.ENDED:
        position = Position(ENDED, _newest_first(job.shown_end_unix_seconds), job.id)
    elif job.phase is not Phase.QUEUED:
        position = Position(RUNNING, 0, job.id)
    else:
        position = Position(WAITING, LAST_RANK, job.id)
    return Entry(job, position, user, job.name, states, sweep, job.reason)


def entry_of_row[Row](job: ListedJob, row: Row, node: object = None) -> Entry[Row]:
    """Return the entry of a listed job. Each unreachable `node` has its own sweeps."""
    states = state_words(
        job.state,
        last_state=job.last_state,
        is_cancelled=job.is_cancelled,
        is_at_limit=is_limit_code(job.coded_why and job.coded_why.code),
        is_scheduled=bool(job.scheduler),
    )
    # A pod's ID is its name, which a cursor must not reveal.
    job_id = "" if job.scheduler else job.job
    if job.phase == Phase.ENDED or job.last_state in UNSUCCESSFUL_JOB_STATES:
        position = Position(ENDED, _newest_first(job.ended_unix_seconds), job_id)
        # COMPAT(0.13): such an agent sends no code.
        outcome: object = job.coded_why or job.why
    elif JobState.QUEUED in states:
        position = Position(WAITING, job.queue_position or LAST_RANK, job_id)
        outcome = None
    else:
        position = Position(RUNNING, 0, job_id)
    sweep = ""
    if position.part != RUNNING and not job.scheduler:
        kind = (outcome, node) if job.phase == JobState.HELD else outcome
        sweep = _sweep(job.user, job.name, states, job.gpu_count, kind)
    count = job.sweep_count or 1
    return Entry(
        row, position, job.user, job.name, states, sweep, job.why, count, job.do_reasons_differ
    )


def _sweep(user: str, name: str, states: Iterable[str], gpu_count: object, kind: object) -> str:
    # Interned, because thousands of entries are kept, and compared at every request.
    return sys.intern(f"{user} {sweep_pattern(name)} {sorted(states)} {gpu_count} {kind}")


def _newest_first(unix_seconds: float | None) -> int:
    return LAST_RANK - int(unix_seconds or 0)


def filtered[Row](entries: Iterable[Entry[Row]], request: JobListRequest) -> list[Entry[Row]]:
    """Return the entries that a request asks for, in the list's order."""
    found = list(entries)
    if users := {request.user, *request.users} - {""}:
        found = [entry for entry in found if entry.user in users]
    if wanted := set(request.states):
        kinds = {states for states in {entry.states for entry in found} if states & wanted}
        found = [entry for entry in found if entry.states in kinds]
    if request.name:
        names = names_found(request.name, {entry.name for entry in found})
        # Lists show the end of an ID. Shorter texts would match unrelated jobs.
        id_end = request.name.lower() if len(request.name) >= SHORT_CHARACTERS else ()
        found = [one for one in found if one.name in names or one.position.job.endswith(id_end)]
    found.sort(key=_position)
    return found


def part_counts[Row](entries: Iterable[Entry[Row]]) -> tuple[int, ...]:
    """Return the number of jobs in each part."""
    counts = [0] * len(PARTS)
    for entry in entries:
        counts[entry.position.part] += entry.job_count
    return tuple(counts)


def folded[Row](entries: Sequence[Entry[Row]]) -> list[Entry[Row]]:
    """Let the first job of each sweep stand for all of them."""
    sweeps: dict[str, list[Entry[Row]]] = {}
    for entry in entries:
        sweeps.setdefault(entry.sweep, []).append(entry)
    rows = sweeps.pop("", [])
    for sweep in sweeps.values():
        first = sweep[0]
        count = sum(entry.job_count for entry in sweep)
        if count < _FOLDED_JOBS_MIN:
            rows += sweep
        else:
            differ = any(entry.do_reasons_differ or entry.reason != first.reason for entry in sweep)
            rows.append(first._replace(job_count=count, do_reasons_differ=differ))
    rows.sort(key=_position)
    return rows


def page[Row](
    entries: Sequence[Entry[Row]], request: JobListRequest, *, with_next: bool = False
) -> list[Entry[Row]]:
    """Return the entries after the request's cursor, up to its limit in each part.

    The running jobs have no limit: a reader sorts them by urgency, and the hardware bounds them.
    `with_next` adds the following position, which shows the asker that there is another page.
    """
    rows: list[Entry[Row]] = []
    for part, of_part in _parts(entries):
        if request.part in ("", PARTS[part]):
            start = bisect_right(of_part, request.after, key=_position) if request.after else 0
            end = start + request.limit if request.limit and part != RUNNING else len(of_part)
            end = _after_ties(of_part, end)
            rows += of_part[start : _after_ties(of_part, end + 1) if with_next else end]
    return rows


def _after_ties[Row](entries: Sequence[Entry[Row]], end: int) -> int:
    """Move the end of a page behind equal positions, because no cursor leads between them."""
    if end >= len(entries):
        return len(entries)
    return bisect_right(entries, entries[end - 1].position, key=_position)


def _parts[Row](entries: Sequence[Entry[Row]]) -> Iterator[tuple[int, Sequence[Entry[Row]]]]:
    for part in range(len(PARTS)):
        start, end = (bisect_left(entries, (one,), key=_position) for one in (part, part + 1))
        yield part, entries[start:end]


def response[Row](
    entries: Iterable[Entry[Row]], request: JobListRequest, row_of: Callable[[Row], ListedJob]
) -> JobList:
    """Answer a request with as many of the wanted rows as fit, and count the others."""
    found = filtered(entries, request)
    wanted = page(folded(found) if request.is_folded else found, request, with_next=True)
    jobs: list[ListedJob] = []
    size = 0
    for _, run in groupby(wanted, key=_position):
        rows = [as_sweep(row_of(entry.row), entry) for entry in run]
        size += sum(map(encoded_bytes, rows))
        if size > RESPONSE_BYTES_MAX or len(jobs) + len(rows) > RESPONSE_JOBS_MAX:
            break
        jobs += rows
    omitted = part_counts(wanted[len(jobs) :])
    return JobList.of(jobs, sum(omitted), omitted[WAITING])._replace(
        counts=part_counts(found),
        filters=request.filters,
        last=wanted[len(jobs) - 1].position if jobs and any(omitted) else None,
    )


def as_sweep[Row](job: ListedJob, entry: Entry[Row]) -> ListedJob:
    """Mark a row if its entry stands for a sweep."""
    if entry.job_count == 1:
        return job
    return replace(job, sweep_count=entry.job_count, do_reasons_differ=entry.do_reasons_differ)

"""Turns the names and patterns in a job's `after` and `after_any` into IDs."""

from collections.abc import Sequence

from cluster.base.structs import replace
from esnode.jobs.model.ids import is_job_id
from esnode.jobs.model.predecessors import predecessors_of
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.spec_values import PREDECESSORS_MAX
from esnode.sdk.base.errors import InvalidRequest
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.wait_selection import check_unambiguous, select_for_wait


def with_predecessor_ids(session: Session, spec: JobSpec) -> tuple[JobSpec, tuple[str, ...]]:
    """Select the caller's current runs of each name; return the spec and the jobs' names.

    Raises:
        InvalidRequest: the selection is ambiguous or too large.
        Rejected: a name or a pattern matches no job.
        Unreachable: a selected job is on a node that does not answer.
    """
    after = _select(session, spec.after)
    after_any = _select(session, spec.after_any)
    spec = replace(spec, after=tuple(after), after_any=tuple(after_any))
    if (count := len(predecessors_of(spec))) > PREDECESSORS_MAX:
        raise InvalidRequest(
            f"the job would wait for {count:,} jobs, and at most {PREDECESSORS_MAX:,} are allowed. "
            "Use a narrower pattern."
        )
    return spec, tuple((after_any | after).values())


def _select(session: Session, texts: Sequence[str]) -> dict[str, str]:
    """Return names by ID. The agent checks that an ID exists, so an ID needs no search."""
    names = {}
    for text in texts:
        if is_job_id(text):
            names[text] = text
            continue
        selection = select_for_wait(session, [text], is_for_successor=True)
        check_unambiguous(text, selection)
        names |= {job.id: job.owner.record["name"] for job in selection.jobs}
    return names

"""Submits many jobs with few requests."""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from esnode.client import AgentEndpoint, AgentRefused, AgentStopped
from esnode.jobs.model.batches import BATCH_JOBS_MAX, differences
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.spec_parser import document_of
from esnode.model.documents.jobs import JobDocument
from esnode.sdk.base.errors import InvalidRequest, Rejected
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.job_control import SPEC_BYTES_MAX, JobPlan, JobPlanner


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class JobBatchPlan(Plan):
    """The submission of many jobs, in order."""

    jobs: tuple[JobPlan, ...]
    submitted_ids: list[str] = field(default_factory=list, init=False)
    """The jobs that the agent has confirmed so far. Applying the plan again submits the rest."""
    uncertain_ids: list[str] = field(default_factory=list, init=False)
    """The jobs that follow those, if their request got no answer. Each may have been submitted."""

    def _execute(self, run: Run) -> bool:
        while waiting := self.jobs[len(self.submitted_ids) :]:
            first = waiting[0]
            more = list(_batch_after(first, waiting[1:BATCH_JOBS_MAX]))
            document = self._submit(run.session.endpoint, first, more)
            run.document = run.once("first job", partial(dict, document))
        run.job_id = self.jobs[0].job_id
        return True

    def _submit(
        self, endpoint: AgentEndpoint, first: JobPlan, more: Sequence[Mapping[str, Any]]
    ) -> JobDocument:
        """Send one batch. Its jobs are uncertain until the answer, so also after Ctrl-C."""
        ids = [first.job_id, *(entry["job"] for entry in more)]
        uncertainty = first.uncertainty
        if more:
            uncertainty = (
                f"each of the {len(ids)} jobs from {ids[0]} to {ids[-1]} may or may not have been "
                "submitted: check `esnode jobs --all`"
            )
        earlier = list(self.uncertain_ids)
        self.uncertain_ids[:] = ids
        try:
            document = first.submit(endpoint, uncertainty, more)
        except AgentRefused, AgentStopped:
            self.uncertain_ids[:] = earlier
            raise
        self.submitted_ids.extend(ids)
        self.uncertain_ids.clear()
        return document


def _batch_after(first: JobPlan, later: Sequence[JobPlan]) -> Iterator[dict[str, Any]]:
    """Yield the entries of `more` that fit into the first job's request."""
    base = document_of(first.spec)
    size_bytes = len(json.dumps(base))
    for plan in later:
        entry = {"job": plan.job_id, "spec": differences(base, document_of(plan.spec))}
        size_bytes += len(json.dumps(entry)) + len(", ")
        if size_bytes > SPEC_BYTES_MAX:
            return
        yield entry


def plan_jobs(
    session: Session, specs: Iterable[Mapping[str, Any] | JobSpec], *, force: bool
) -> JobBatchPlan:
    """Plan every job before any is submitted."""
    planner = JobPlanner(session, force=force)
    plans = tuple(_plan_one(planner, spec, index) for index, spec in enumerate(specs))
    if not plans:
        raise InvalidRequest("there is no job to submit")
    return JobBatchPlan(
        steps=tuple(step for plan in plans for step in plan.steps),
        warnings=tuple(dict.fromkeys(line for plan in plans for line in plan.warnings)),
        jobs=plans,
    )


def _plan_one(planner: JobPlanner, spec: object, index: int) -> JobPlan:
    """Say which of the many jobs is refused."""
    if isinstance(spec, JobSpec):  # from `--each`, which names the line instead
        return planner.plan(spec)
    if not isinstance(spec, Mapping):
        raise InvalidRequest(f"specs[{index}] is no job. Pass a list of dictionaries.")
    try:
        return planner.plan(spec)
    except (InvalidRequest, Rejected) as error:
        first, *rest = error.lines
        raise type(error)(f"specs[{index}]: {first}", *rest) from None

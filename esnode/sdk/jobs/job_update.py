"""Corrects a job that is not running."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from esnode.client.routes import fetch
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.spec_parser import SpecRefused, spec_of
from esnode.jobs.model.updates import updated_spec
from esnode.model.documents.jobs import JobDocument
from esnode.model.routes.jobs import UPDATE_JOB
from esnode.sdk.base.errors import InvalidRequest, Rejected
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.jobs.found_jobs import LocatedJob
from esnode.sdk.jobs.job_control import feasibility_warnings
from esnode.sdk.jobs.jobs import fetch_job


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class UpdatePlan(Plan):
    """The correction of a job's command, variables, resources or time limit."""

    job: LocatedJob
    changes: Mapping[str, Any]
    restart: bool

    def _execute(self, run: Run) -> bool:
        run.job_id = self.job.id
        run.document = run.once("update", self._send)
        return True

    def _send(self) -> JobDocument:
        body = {"changes": dict(self.changes), "restart": self.restart}
        return fetch(self.job.owner.endpoint, UPDATE_JOB, self.job.id, body=body)


def present_spec(job: LocatedJob) -> JobSpec:
    """Return the spec that a job has on its node."""
    document = fetch_job(job.owner.endpoint, job.id)["spec"]
    if document is None:
        raise Rejected(f"{job.label} has no spec on its node. Submit it again.")
    try:
        return spec_of(document, keeps_unknown_fields=True)
    except SpecRefused as refused:
        raise Rejected(*refused.lines) from None


def plan_update(
    job: LocatedJob, changes: Mapping[str, Any], *, restart: bool, force: bool
) -> UpdatePlan:
    """Check the corrected job as a submission is checked."""
    try:
        spec = updated_spec(present_spec(job), changes)
    except SpecRefused as refused:
        raise InvalidRequest(*refused.lines) from None
    advice = "The job was not updated. To wait for a node that joins later, add --force."
    return UpdatePlan(
        steps=(f"change {', '.join(changes)} of {job.label}",),
        warnings=() if force else tuple(feasibility_warnings(job, spec, advice)),
        job=job,
        changes=changes,
        restart=restart,
    )

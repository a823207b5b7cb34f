"""Reads what power limits have cost a job, from the usage report."""

from collections.abc import Iterator

from cluster.base.structs import dataclass
from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable
from esnode.model.documents.report import ReportRow, UsageReport
from esnode.sdk.insights import fetch_report
from esnode.sdk.why.subject import Subject, is_gpu_name


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """A job's rows of the usage report that have a speed estimate."""

    rows: tuple[ReportRow, ...] = ()
    gaps: tuple[str, ...] = ()
    """What the rows leave out."""


def read_usage(endpoint: AgentEndpoint, subject: Subject, count: int) -> Usage:
    """Fetch up to `count` rows about the subject."""
    rows: list[ReportRow] = []
    gaps: list[str] = []
    for job in subject.job_ids or (subject.term,):
        if is_gpu_name(job):
            continue
        try:
            report = fetch_report(endpoint, job=job)
        except AgentRefused, AgentUnreachable:  # the rest of the answer is still useful
            break
        if estimated := [row for row in report["rows"] if row["slowdown_ratio"] is not None]:
            rows += estimated
            gaps += _usage_gaps(report, subject.job_nodes)
    return Usage(rows=tuple(rows[:count]), gaps=tuple(gaps))


def _usage_gaps(report: UsageReport, job_nodes: frozenset[str] | None) -> Iterator[str]:
    """Name the nodes that are missing from a job's usage, unless the job never ran on them."""
    # A name that several nodes have had is followed by a short ID.
    missing = [
        label
        for label in report["unreachable"]
        if job_nodes is None or label.partition(" ")[0] in job_nodes
    ]
    copied = {copy["name"]: copy["complete_until"] for copy in report.get("copies", ())}
    for label in missing:
        if copied.get(label):
            yield f"the slowdown leaves out any time on {label} after {copied[label]}"
    missing = [label for label in missing if not copied.get(label)]
    removed = [label for label in missing if label in report.get("removed", ())]
    if silent := [label for label in missing if label not in removed]:
        yield f"the slowdown leaves out any time on {', '.join(silent)}, which did not answer"
    if removed:
        yield f"the slowdown leaves out any time on removed nodes: {', '.join(removed)}"

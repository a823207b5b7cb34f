"""Warns at a submission of its effect on the user's earlier jobs."""

from collections.abc import Iterator, Sequence

from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable
from esnode.client.routes import fetch
from esnode.model.documents.jobs import JobConflict
from esnode.model.job_states import Phase
from esnode.model.routes.migration import JOB_TRACE

_TRACE_SECONDS = 2.0


def conflict_warnings(endpoint: AgentEndpoint, conflicts: Sequence[JobConflict]) -> Iterator[str]:
    """Yield a warning for each waiting job that will read a changed file."""
    for conflict in conflicts:
        if not conflict["changed_files"]:
            continue
        try:
            phase = _present_phase(endpoint, conflict)
        except (AgentRefused, AgentUnreachable):
            return  # the job is submitted, and a dead node must not delay the command further
        job = f"job {conflict['id']} ({conflict['name']})"
        if phase in (Phase.QUEUED, Phase.HANDED):
            yield (
                f"{job} still waits, and will get the changed "
                f"{', '.join(conflict['changed_files'])} too, because only the script that a "
                "command runs is stored. Give each job its own copy, or pass the values as "
                "arguments."
            )


def _present_phase(endpoint: AgentEndpoint, conflict: JobConflict) -> str | None:
    if conflict["phase"] != Phase.GONE:
        return conflict["phase"]
    return fetch(endpoint, JOB_TRACE, conflict["id"], timeout_seconds=_TRACE_SECONDS)["phase"]

"""The job table."""

from collections.abc import Iterator, Sequence

from esnode.display import fields
from esnode.display.columns import ALWAYS, Row
from esnode.display.text import duration

LIVE_STATES = ("starting", "running", "restarting", "draining", "saving", "stopping")
SHORT = 8
"""Characters shown of a job's id."""

JOB_COLUMNS = (
    fields.text("JOB", lambda job: job["id"][-SHORT:], keeps=4),
    fields.text("NAME", "name", keeps=ALWAYS),
    fields.text("STATE", "state", keeps=ALWAYS),
    fields.text("USER", "user", keeps=5),
    fields.numeric("PRIO", "priority", keeps=1),
    fields.numeric("GPUS", "gpu_count", keeps=7),
    fields.age(
        "AGE",
        lambda job: job["started_at" if job["state"] in LIVE_STATES else "submitted_at"],
        write=duration,
        keeps=6,
    ),
    fields.prose("REASON", "why", keeps=8),
)


def job_reason(job: Row) -> str:
    """Return why a job of this node is in its state."""
    return str(job["trouble"] or (job["waits"][0] if job["waits"] else "") or job["reason"])


def missing_jobs(nodes: Sequence[Row]) -> Iterator[str]:
    """Yield a note for each node whose jobs are missing or truncated."""
    for node in nodes:
        if node["trouble"]:
            yield f"jobs of {node['name']} are not listed: {node['trouble']}"
        elif more := node["more_count"]:
            yield f"{node['name']} has {more} more: run `esnode job list` on that node"

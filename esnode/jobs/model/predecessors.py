"""The jobs that a job waits for: `after` needs their success, and `after_any` only their end.

A user gives names, patterns or IDs, and the library turns them into IDs before the submission. A
predecessor leaves the spec once its outcome is known. The outcome therefore moves and is backed up
with the job, and outlasts the predecessor's own record.
"""

from collections.abc import Collection

from cluster.base.structs import replace
from esnode.jobs.model.spec import JobSpec


def predecessors_of(spec: JobSpec | None) -> tuple[str, ...]:
    """Return the jobs that a job still waits for."""
    return () if spec is None else tuple(dict.fromkeys((*spec.after, *spec.after_any)))


def without_predecessors(spec: JobSpec, ended: Collection[str]) -> JobSpec:
    """Return the spec of a job that no longer waits for these jobs."""
    return replace(
        spec,
        after=tuple(job for job in spec.after if job not in ended),
        after_any=tuple(job for job in spec.after_any if job not in ended),
    )

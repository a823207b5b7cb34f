"""The whole answer of `esnode why`, and its JSON document."""

from typing import Any

from cluster.base.structs import dataclass
from esnode.model.documents.jobs import ClusterJob
from esnode.sdk.why.explanation import Explanation
from esnode.sdk.why.past_decisions import PastDecisions


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """The present state of a subject, and the past decisions about it."""

    now: Explanation
    past: PastDecisions

    @property
    def listed_jobs(self) -> list[ClusterJob]:
        """The jobs whose state is explained. A plain success counts if nothing else is known."""
        if self.past.entries or self.now.has_findings:
            return self.now.job.needing_reason
        return self.now.job.succeeded

    @property
    def is_empty(self) -> bool:
        """Whether nothing is known about the subject."""
        return not (self.past.entries or self.now.has_findings or self.listed_jobs)

    def document(self) -> dict[str, Any]:
        """Build the JSON result; its `now` is null if the agent did not respond.

        `means` lists the names and ids that the subject stands for, and `trouble` is the error of
        the request.
        """
        now = self.now
        return {
            "schema": "esnode.why/1",
            "about": now.subject.term,
            "means": list(now.subject.meanings),
            "trouble": now.error,
            "now": None if now.error else list(now.control.decisions),
            "power_cap": now.power_cap,
            **_if_any(
                freeze=now.control.freeze,
                unusable_gpus=dict(now.gpu.unusable),
                degraded_hardware=list(now.gpu.degraded),
            ),
            "slowest_gpu": now.job.slowest_gpu,
            **_if_any(move_refusals=now.move_refusals, job_problems=now.job_problems),
            "usage": None if now.error else list(now.usage.rows),
            "rca_events": None if now.error else list(now.incidents),
            **_if_any(
                scheduler_runs=list(now.subject.scheduler_runs),
                jobs=self.listed_jobs,
                unused_jobs=now.job.with_unused_gpus,
                training_jobs=now.job.training,
            ),
            "before": [dict(entry.fields) for entry in self.past.entries],
        }


def _if_any(**fields: object) -> dict[str, object]:
    """Keep the keys that have content."""
    return {key: value for key, value in fields.items() if value}

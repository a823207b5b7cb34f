"""Says what a job loses if it stops now. Automatic moves, previews and warnings all use this."""

from typing import NamedTuple

from esnode.jobs.model.resume_verdict import ResumeVerdict
from esnode.jobs.model.spec import JobSpec


class StopLoss(NamedTuple):
    """How a running job would continue after a stop, and the work that it would repeat."""

    spec: JobSpec
    verdict: ResumeVerdict
    saves_on_request: bool
    """False only if the job is known not to."""
    is_too_early: bool = False
    """The job may yet reach its training loop or install its signal handler."""

    @property
    def starts_over(self) -> bool:
        """Whether all work is lost, as far as esnode can see."""
        return self.verdict.outcome == "starts_over"

    @property
    def is_unwanted_restart(self) -> bool:
        """Whether the job would start over, although its user has not allowed that."""
        spec = self.spec
        is_allowed = spec.is_preemptible or spec.is_idempotent or spec.adapter == "engine"
        return self.starts_over and not is_allowed

    @property
    def effect(self) -> str:
        """What a move does to the job, as a preview shows it."""
        if self.spec.checkpoint != "app":
            return "restarts from the beginning; progress is lost"
        if self.is_too_early:
            return "may start over: the job has only just started, and cannot save on request yet"
        if self.starts_over:
            return f"starts over{self.verdict.caveat}: {self.verdict.reason}"
        if not self.saves_on_request:
            return "resumes from its last checkpoint; the work since then is lost"
        return "resumes from its checkpoint"

    def lost_seconds(self, *, started: float, saved: float | None, now: float) -> float:
        """Return the run time to repeat, given the Unix times of the start and the last save."""
        if self.starts_over:
            return max(0.0, now - started)
        return 0.0 if self.saves_on_request else max(0.0, now - max(started, saved or 0.0))

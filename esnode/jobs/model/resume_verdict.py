"""Says how a running job would continue after a stop.

The warning to the user, the count of crashes without progress, and the cost of a migration all
follow from this verdict. The *training hook* is code that esnode loads into an *instrumented* job.
"""

from typing import Literal, NamedTuple

from esnode.jobs.model.checkpoint_evidence import CheckpointEvidence, TrainingProgress
from esnode.jobs.model.spec import JobSpec

Outcome = Literal["exact", "approximate", "starts_over"]


class ResumeVerdict(NamedTuple):
    """How a job would continue, and why if that is not exact."""

    outcome: Outcome | None
    """None if esnode cannot tell, as for a program that saves on request and loads by itself."""
    reason: str = ""
    is_certain: bool = True
    """False if the program may resume in a way that esnode does not see."""

    @property
    def caveat(self) -> str:
        """Follows a statement that the job starts over."""
        return "" if self.is_certain else " unless the program resumes by itself"


def resume_verdict(
    spec: JobSpec,
    evidence: CheckpointEvidence | None,
    training: TrainingProgress | None,
    *,
    saves_on_request: bool | None,
) -> ResumeVerdict:
    """Assess a running attempt by its hook's report, and by what earlier attempts have shown."""
    if spec.checkpoint != "app":
        return ResumeVerdict("starts_over", "the job has no checkpoint; add --checkpoint DIR")
    evidence = evidence or CheckpointEvidence()
    if training is not None and not training.problem:
        if training.verdict is not None:
            return ResumeVerdict(training.verdict, training.verdict_reason)
        if training.is_plain_loop and evidence.saved_step and training.resumed_step is None:
            return ResumeVerdict("starts_over", "the program did not load its checkpoint")
        return ResumeVerdict(None)
    if spec.resume_arguments:
        return ResumeVerdict(
            "approximate",
            "the program returns to its own last checkpoint, which esnode cannot compare with the "
            "state at the stop",
        )
    if saves_on_request is not False or evidence.has_saved_on_request:
        return ResumeVerdict(None)
    return ResumeVerdict(
        "starts_over",
        "it has neither a loop that the training hook can save nor a handler for the checkpoint "
        "signal. If it resumes with an option, pass that as --resume-args",
        is_certain=False,
    )


def stored_verdict(spec: JobSpec, evidence: CheckpointEvidence | None) -> ResumeVerdict:
    """Assess a job between two attempts, by what its earlier attempts have shown."""
    if evidence is None:
        return ResumeVerdict(None)
    if evidence.verdict is None:
        return resume_verdict(spec, evidence, None, saves_on_request=None)
    # The hook's promise to continue holds only once the hook has saved.
    if evidence.verdict != "starts_over" and evidence.saved_step is None:
        return ResumeVerdict(None)
    return ResumeVerdict(evidence.verdict, evidence.verdict_reason)

"""Records what a job was seen to save and resume, and describes that to users.

A spec can declare that a job writes checkpoints, but that does not prove that it does. The evidence
comes from the job's *attempts* (its starts), and from the *training hook*: code that esnode loads
into an *instrumented* job to count its steps and save its state.
"""

from typing import Literal

from cluster.base.structs import dataclass

_WARNING = "; warning: "
"""Separates the warnings in a summary, so that later attempts can recover them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckpointEvidence:
    """What a job's finished attempts have shown; kept across attempts and nodes."""

    has_saved_on_request: bool = False
    """The job saved when it was last stopped."""
    saved_step: int | None = None
    """The step of the last checkpoint, if the training hook reported one."""
    summary: str = ""
    verdict: Literal["exact", "approximate", "starts_over"] | None = None
    """The training hook's last verdict on how the job would continue; None if it gave none."""
    verdict_reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class TrainingProgress:
    """What the training hook has reported about one attempt."""

    is_training: bool = False
    """The hook is inside the training loop, where it answers requests."""
    problem: str = ""
    """Why the hook is inactive, as with an unsupported framework; empty if it is active."""
    step: int | None = None
    saved_step: int | None = None
    resumed_step: int | None = None
    failure: str = ""
    """Why the last save failed."""
    warnings: tuple[str, ...] = ()
    """Why the job's results may differ from those of an undisturbed run."""
    verdict: Literal["exact", "approximate", "starts_over"] | None = None
    """How the job would continue after a stop; None until the hook has checked."""
    verdict_reason: str = ""
    is_plain_loop: bool = False
    """The program saves and loads with its own code."""

    @property
    def unsaved_steps(self) -> int | None:
        """The steps since the last checkpoint; None if the hook counts none."""
        if self.problem or self.step is None:
            return None
        return max(0, self.step - (self.saved_step or 0))


def split_summary(summary: str) -> tuple[str, list[str]]:
    """Return the status and the warnings that a stored summary consists of."""
    status, *warnings = summary.split(_WARNING)
    return status, warnings


def describe_training(earlier: CheckpointEvidence, progress: TrainingProgress | None) -> str:
    """Describe an instrumented job's running attempt, with the warnings of all attempts."""
    _, known = split_summary(earlier.summary)
    warnings = progress.warnings if progress is not None and progress.warnings else known
    return _WARNING.join([_describe_attempt(earlier, progress), *warnings])


def _describe_attempt(earlier: CheckpointEvidence, progress: TrainingProgress | None) -> str:
    if progress is None or (progress.step is None and not progress.problem):
        if earlier.saved_step is None:
            return (
                "the training hook has saved nothing: it has not yet seen a loop that it supports"
            )
        return f"saved at step {earlier.saved_step}, not resumed yet"
    if progress.problem:
        return f"the training hook is inactive: {progress.problem}"
    parts = [_describe_start(earlier.saved_step, progress.resumed_step)]
    if progress.is_training:
        parts.append(f"now at step {progress.step}")
    if progress.saved_step not in (None, progress.resumed_step):
        parts.append(f"last saved at step {progress.saved_step}")
    parts.append(progress.failure)
    return "; ".join(filter(None, parts)) or f"trained to step {progress.step}"


def _describe_start(saved_step: int | None, resumed_step: int | None) -> str:
    if resumed_step is None:
        return "" if saved_step is None else f"saved at step {saved_step}, but started over"
    if saved_step is None or resumed_step > saved_step:  # a later save was not recorded
        return f"resumed at step {resumed_step}"
    return f"saved at step {saved_step}, resumed at step {resumed_step}"

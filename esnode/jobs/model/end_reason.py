"""The coded reason of a job that has ended, from the facts of its record. No I/O."""

from esnode.jobs.model.job import Job
from esnode.jobs.model.records import Result
from esnode.model.coded_reasons import Why, WhyCode
from esnode.model.job_states import Phase
from esnode.model.uncoded_text import limit_reason


def why_ended(job: Job) -> Why | None:
    """Return None for a job that has not ended."""
    if job.phase is not Phase.ENDED:
        return None
    if job.is_cancelled and job.result is Result.STOPPED:
        return Why.of(WhyCode.CANCELLED)
    if job.is_start_refused:
        return Why.of(WhyCode.START_REFUSED)
    if job.result is Result.STOPPED:
        return limit_reason(job.reason) or Why.of(WhyCode.STOPPED)
    if job.result is Result.INTERRUPTED:
        return Why.of(WhyCode.INTERRUPTED)
    if job.has_oom_kill and job.result is Result.FAILED:
        return Why.of(WhyCode.OUT_OF_MEMORY)
    if job.exit_code == 0 and job.result is Result.FAILED:  # its script has hidden the kill
        return Why.of(WhyCode.TRAINING_KILLED)
    if job.exit_signal is not None:
        return Why.of(WhyCode.SIGNALLED, signal=job.exit_signal)
    if job.exit_code is not None:
        return Why.of(WhyCode.EXITED, exit_code=job.exit_code)
    return Why.of(WhyCode.NOT_STARTED) if job.result is Result.FAILED else None

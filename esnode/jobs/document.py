"""Job documents for the API and CLI.

Within a schema version keys are only added. Unknown values are null. The command and environment
may contain secrets, so they appear only in the authenticated single-job document.

An *attempt* is one start of a job on a node. The *training hook* is code that esnode loads into a
job's Python processes. It reports the training step, and can save a checkpoint of a training loop
that it recognizes, such as those of Transformers and Lightning.

Some JSON keys keep their released names: `trouble` is an error message, `waits` lists the reasons
why a job is pending, `line` is a name for display, `epoch` counts the job's changes of node, and
`promised_by` is the target time for restarting a preempted job.
"""

import socket
from collections.abc import Mapping, Sequence
from urllib.parse import urlsplit

from cluster.base.structs import dataclass
from esnode.base.oom import OOM_WARNING
from esnode.base.times import optional_utc_text
from esnode.jobs.inventory.external import ExternalWorkload
from esnode.jobs.inventory.metering import ServedModels
from esnode.jobs.inventory.pace import Training
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.checkpoint_evidence import (
    CheckpointEvidence,
    describe_training,
    split_summary,
)
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.end_reason import why_ended
from esnode.jobs.model.gpu_use import GpuUseTotals, combined_use
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.project import project_of
from esnode.jobs.model.records import Result
from esnode.jobs.model.resume_verdict import ResumeVerdict, resume_verdict, stored_verdict
from esnode.jobs.model.spec_parser import document_of
from esnode.jobs.model.stop_loss import StopLoss
from esnode.jobs.placement.decisions import QueueStanding
from esnode.jobs.process.adapters import AttemptStatus
from esnode.model.coded_reasons import Why
from esnode.model.documents.jobs import (
    CheckpointProgress,
    JobDocument,
    JobSummary,
    NodeJobList,
    OtherWorkload,
    TrainingProgress,
    UserGpus,
)
from esnode.model.job_states import JobState, Phase
from esnode.model.routes.jobs import JOB, NODE_JOBS

_HOOK_REPORT_SECONDS = 10.0
_START_UP_SECONDS = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class JobView:
    """A job with its runtime status and usage."""

    job: Job
    """The job's state as recorded in the journal."""
    seen: AttemptStatus | None = None
    """The latest observation of the attempt's processes; None if there is none."""
    stage: str = ""
    """A temporary activity, such as ``draining``, which is displayed in place of the state."""
    error: str = ""
    waits: tuple[str, ...] = ()
    """The reasons why a queued job has not started."""
    wait_code: Why | None = None
    """The code of the first of those reasons."""
    is_settling: bool = False
    """The command has exited and its result is due, so its GPUs may run the next job already."""
    power_watts: float | None = None
    run_energy_joules: float | None = None
    """The energy of the current attempt; `job` holds the total of the earlier attempts."""
    run_tokens: float | None = None
    """The tokens of the current attempt, likewise."""
    run_gpu_use: GpuUseTotals | None = None
    """The GPU use of the current attempt, likewise."""
    served: ServedModels | None = None
    """For an inference server, its engine and the models that it serves."""
    backup_node: str = ""
    """The peer that holds the job's spec."""
    unprotected_reason: str = ""
    """Why no peer holds the spec, so that the job could not be recovered if this node died."""
    power_limit_status: str = ""
    """Describes the power limit that the job asked for; empty if it asked for none."""
    why_no_memory_limit: str = ""
    """Why this node cannot enforce memory limits; empty if it can."""
    training: Training | None = None
    """The step count and speed, if the job is known to train a model."""
    standing: QueueStanding | None = None
    """The place in the cluster's queue of a job that waits for GPUs."""
    time_left_seconds: int | None = None
    """The run time until an unfinished job's limit."""

    @property
    def gpu_use(self) -> GpuUseTotals:
        """The GPU use of all attempts."""
        current = self.run_gpu_use if self.job.is_live else None
        return combined_use(self.job.gpu_use, current) or GpuUseTotals()


def state_word(view: JobView) -> str:
    """Return the state displayed to users."""
    job = view.job
    status = view.seen
    if job.phase is Phase.ENDED:
        return JobState.ENDED.value if job.result is None else str(job.result)
    if job.phase is Phase.STOPPING:
        return view.stage or JobState.STOPPING.value
    if job.phase is not Phase.RUNNING:
        return str(job.phase)
    if view.stage:
        return view.stage  # a replacement is taking over
    if status is not None and status.end:  # the exit is recorded, and is being confirmed
        return JobState.STOPPING.value
    if status is None or not status.is_supervised:
        return JobState.STARTING.value
    if status.is_running:
        return JobState.RUNNING.value

    # A supervised job that is not running has exited before only if it has an exit code or a
    # signal.
    has_exited = status.exit_code is not None or status.exit_signal is not None
    return JobState.RESTARTING.value if has_exited else JobState.STARTING.value


def summarize(view: JobView, *, has_private_files: bool | None = None) -> JobSummary:
    """Return the public fields of a job."""
    job = view.job
    status = view.seen
    standing = view.standing
    energy = _sum(job.energy_joules, view.run_energy_joules)
    tokens = _sum(job.tokens, view.run_tokens)
    why = why_ended(job)
    return {
        "id": job.id,
        "name": job.name,
        "epoch": job.epoch,
        "state": state_word(view),
        "phase": str(job.phase),
        "result": None if job.result is None else str(job.result),
        "reason": job.public_reason,
        "reason_code": why.code if why else None,
        "reason_fields": dict(why.fields) if why else {},
        "progress_lost": job.progress_lost or None,
        "progress_lost_at": optional_utc_text(job.progress_lost_unix_seconds),
        "is_resumable": job.is_resumable,
        "awaits_resume": job.awaits_resume,
        "has_private_files": has_private_files,
        "is_cancelled": job.is_cancelled,
        "waits": list(view.waits),
        "wait_code": view.wait_code.code if view.wait_code else None,
        "wait_fields": dict(view.wait_code.fields) if view.wait_code else {},
        "queue_position": standing.position if standing else None,
        "expected_start_at": optional_utc_text(standing.start_unix_seconds if standing else None),
        "time_left_seconds": view.time_left_seconds,
        "trouble": view.error,
        "user": job.owner.user or str(job.owner.uid),
        "priority": None if job.spec is None else job.spec.priority,
        "is_preemptible": None if job.spec is None else job.spec.is_preemptible,
        "gpu_count": None if job.spec is None else job.spec.gpu_count,
        "gpus": list(job.gpus),
        "submitted_at": optional_utc_text(job.first_submitted_unix_seconds),
        "started_at": optional_utc_text(job.started_unix_seconds),
        "ended_at": optional_utc_text(job.shown_end_unix_seconds),
        "submitted_unix_seconds": job.first_submitted_unix_seconds,
        "decided_unix_seconds": _decided_unix_seconds(job),
        "promised_by": optional_utc_text(job.promised_by_unix_seconds or None),
        "attempt": job.history.attempts,
        "run_seconds": job.total_run_seconds if job.phase is Phase.ENDED else None,
        "restarts": None if status is None else status.restarts,
        "requeues": job.requeues_count,
        "exit_code": job.exit_code,
        "exit_signal": job.exit_signal,
        "oom_warning": OOM_WARNING if job.has_oom_kill else None,
        "main_pid": None if status is None else status.main_pid,
        "cpu_seconds": None if status is None else status.cpu_seconds,
        "memory_bytes": None if status is None else status.memory_bytes,
        "engine": None if view.served is None else view.served.engine,
        "models": None if view.served is None else list(view.served.models),
        "power_watts": view.power_watts,
        "has_own_limit": job.is_live and bool(view.power_limit_status),
        "power_limit_status": view.power_limit_status or None,
        "energy_joules": energy,
        "mean_gpu_utilization_ratio": view.gpu_use.utilization_ratio,
        "peak_gpu_memory_bytes": view.gpu_use.peak_memory_bytes,
        "tokens": tokens,
        "tokens_per_joule": tokens / energy if tokens is not None and energy else None,
        "training": None if view.training is None else describe_steps(view.training),
        "resume_warning": _resume_warning(view),
        "output_bytes": None if status is None else status.output_bytes,
        "output_lost_bytes": None if status is None else status.output_lost_bytes,
        "replaces": job.replaces or None,
        "from_node": job.from_node or None,
        "to_node": job.to_name or job.to_node or None,
        "backup_node": view.backup_node or None,
        "unprotected_reason": view.unprotected_reason or None,
    }


def _decided_unix_seconds(job: Job) -> float | None:
    """A user who cancels a job may submit its correction before the job has exited."""
    times = [
        job.ended_unix_seconds if job.phase is Phase.ENDED else None,
        job.stop.at_unix_seconds if job.stop and job.is_cancelled else None,
    ]
    return min(filter(None, times), default=None)


def describe_steps(training: Training) -> TrainingProgress:
    """Return a job's `training` key."""
    return {
        "step": training.step,
        "last_step": training.last_step,
        "steps_per_second": training.steps_per_second,
        "joules_per_step": training.joules_per_step,
        "remaining_seconds": training.remaining_seconds,
        "stalled_seconds": training.stalled_seconds,
        "is_busy": training.is_busy,
        "last_step_age_seconds": training.last_step_age_seconds,
    }


def describe_job(view: JobView) -> JobDocument:
    """Describe a job in full, for authorized callers."""
    spec = view.job.spec
    project = project_of(caller_process(dict(spec.environment)).project) if spec else None
    return {
        "schema": JOB.schema,
        **summarize(view),
        "reason": view.job.reason,
        "checkpoint": _describe_checkpoint(view),
        "memory_limit_warning": _memory_limit_warning(view),
        "stop_warning": None,
        "address": address_of(view),
        "spec": None if spec is None else document_of(spec),
        "variables_digest": view.job.variables_digest or None,
        "are_files_deleted": None,
        "held_gpus": _describe_held_gpus(view.standing),
        "user_gpu_limit": view.standing.gpu_limit if view.standing else None,
        "directory": None,
        "changed_files": None,
        "submitted_commit": project.commit if project and project.commit else None,
        "files_kept_since": None,
        "is_agent_root": None,
        "conflicts": None,
        "files_warning": None,
        "more_ids": None,
    }


def address_of(view: JobView) -> str | None:
    """Return this host and the port of a running job: that of its server's URL, or its own."""
    own_port = view.seen.port if view.seen and view.job.is_live else None
    spec = view.job.with_port(own_port).spec
    if own_port is None or spec is None:
        return None
    port = urlsplit(spec.engine_url).port if spec.engine_url else own_port
    return f"{socket.gethostname()}:{port}" if port else None


def _describe_held_gpus(standing: QueueStanding | None) -> list[UserGpus] | None:
    if standing is None or standing.held_gpus is None:
        return None
    counts = sorted(standing.held_gpus.items(), key=lambda item: (-item[1], item[0]))
    return [{"user": user, "gpu_count": count} for user, count in counts]


def _memory_limit_warning(view: JobView) -> str | None:
    spec = view.job.spec
    if spec is None or not spec.memory_bytes or not view.why_no_memory_limit:
        return None
    if container_command(spec.command):
        return None  # the engine applies the limit
    return f"memory is reserved, but not limited on this node: {view.why_no_memory_limit}"


def stop_loss(view: JobView) -> StopLoss | None:
    """Return what a stop would cost a job; None unless the job runs."""
    job, status = view.job, view.seen
    if job.spec is None or not job.is_live:
        return None
    saves_on_request = None if status is None else status.saves_on_request
    training = None if status is None else status.training
    verdict = resume_verdict(job.spec, job.checkpoint, training, saves_on_request=saves_on_request)
    has_saved_before = job.checkpoint is not None and job.checkpoint.has_saved_on_request
    # A program needs time to reach its training loop, or to install its signal handler.
    run_seconds = (status and status.run_seconds) or 0.0
    is_starting = run_seconds < _START_UP_SECONDS and not _has_trained(view)
    return StopLoss(
        spec=job.spec,
        verdict=verdict,
        saves_on_request=has_saved_before or saves_on_request is not False,
        is_too_early=is_starting and not verdict.is_certain,
    )


def _verdict(view: JobView) -> ResumeVerdict:
    """Return how a running job would continue after a stop, once that can be told."""
    loss = stop_loss(view)
    if loss is None or view.seen is None or loss.is_too_early:
        return ResumeVerdict(None)
    return loss.verdict


def _has_trained(view: JobView) -> bool:
    """Whether the steps began long enough ago for the hook's slower report to have been read."""
    training = view.training
    if training is None or not training.steps_per_second:
        return False
    return training.step / training.steps_per_second > _HOOK_REPORT_SECONDS


def _resume_warning(view: JobView) -> str | None:
    """Return a warning if a stop would lose a training job's progress; None otherwise."""
    spec, verdict = view.job.spec, _verdict(view)
    if spec is None or verdict.outcome != "starts_over" or not spec.may_run_again:
        return None
    is_training = view.training is not None or spec.is_instrumented
    if spec.checkpoint != "app" and not (spec.is_preemptible and is_training):
        return None
    stop = "a preemption" if spec.is_preemptible else "a stop or a migration"
    if spec.is_instrumented and verdict.is_certain:  # one of several trainings may still resume
        return f"{stop} makes the program start over: {verdict.reason}"
    return f"{stop} loses all work{verdict.caveat}: {verdict.reason}"


def _describe_checkpoint(view: JobView) -> CheckpointProgress | None:
    """Describe the job's checkpoint; None for a job without application checkpoints.

    The summary can contain text that the job wrote, so only authorized callers get it.
    """
    job = view.job
    if job.spec is None or job.spec.checkpoint != "app":
        return None
    evidence = job.checkpoint or CheckpointEvidence()
    training = view.seen.training if job.is_live and view.seen is not None else None
    summary = evidence.summary
    if job.is_live and job.spec.is_instrumented and (training or not job.spec.resume_arguments):
        summary = describe_training(evidence, training)
    saved_step = evidence.saved_step
    if training is not None and training.saved_step is not None:
        saved_step = training.saved_step
    status, warnings = split_summary(summary)
    verdict = _verdict(view)
    # After a failure, the training hook may resume in another way than it had announced.
    has_stopped = job.is_unfinished and job.result is not Result.FAILED
    if has_stopped or job.phase is Phase.QUEUED:
        verdict = stored_verdict(job.spec, job.checkpoint)
    return {
        "verdict": verdict.outcome,
        "verdict_reason": verdict.reason or None,
        "added_arguments": view.seen.added_arguments if job.is_live and view.seen else None,
        "summary": summary or None,
        "status": status,
        "warnings": warnings,
        "saved_step": saved_step,
        "resumed_step": None if training is None else training.resumed_step,
        "step": None if training is None else training.step,
    }


def describe_jobs(
    views: Sequence[JobView],
    *,
    others: Sequence[ExternalWorkload] = (),
    error: str,
    private_files: Mapping[JobId, bool] | None = None,
) -> NodeJobList:
    """Describe a node's jobs and its external GPU workloads."""
    files = private_files or {}
    return {
        "schema": NODE_JOBS.schema,
        "trouble": error,
        "jobs": [summarize(view, has_private_files=files.get(view.job.id)) for view in views],
        "others": list(map(_describe_other, others)),
    }


def _describe_other(work: ExternalWorkload) -> OtherWorkload:
    tokens = work.tokens
    energy = work.energy_joules
    return {
        "kind": work.owner.kind,
        "name": work.owner.name,
        "line": work.owner.display_name,
        "pids": list(work.pids),
        "gpus": list(work.gpus),
        "memory_bytes": work.memory_bytes,
        "power_watts": work.power_watts,
        "energy_joules": energy,
        "tokens": tokens,
        "tokens_per_joule": tokens / energy if tokens is not None and energy else None,
    }


def _sum(earlier_total: float | None, current: float | None) -> float | None:
    """Add the current attempt's usage to the earlier total; None if both are unknown."""
    return earlier_total if current is None else (earlier_total or 0.0) + current

"""A node's view of one job. Only journal records change it.

An *attempt* is one start of the job. The *epoch* increases whenever the job changes its node, and
only the node with the highest epoch may run it. In a migration, the source *commits* by sending the
destination an *ownership token*, its signed grant of the next epoch.
"""

import re
from dataclasses import field

from cluster.base.structs import dataclass, replace
from esnode.jobs.model.checkpoint_evidence import CheckpointEvidence
from esnode.jobs.model.gpu_use import GpuUseTotals
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.own_port import lacks_port, url_with_port
from esnode.jobs.model.records import JobHistory, Result, StopPurpose, StopRequested
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.stored_scripts import CHANGED_WHILE_RUNNING
from esnode.jobs.model.variables import has_variables, variables_digest, without_variables
from esnode.model.job_states import LIVE_PHASES, OWNED_PHASES, Phase
from esnode.model.uncoded_text import start_error


class InvalidJobTransition(Exception):
    """A journal record is inconsistent with the job's current state."""


_CHANGED_FILES = re.compile(f"""; ['"].* (?={CHANGED_WHILE_RUNNING})""")
_CANNOT_START = "cannot start: "


@dataclass(frozen=True, slots=True, kw_only=True)
class Owner:
    """The user that a job runs as."""

    uid: int
    gid: int
    groups: tuple[int, ...] = ()
    user: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """One job as this node knows it. Times are seconds of the Unix clock."""

    id: JobId
    epoch: int
    phase: Phase
    spec: JobSpec | None = None
    """None for a declined job."""
    owner: Owner = field(default_factory=lambda: Owner(uid=0, gid=0))
    submitted_unix_seconds: float = 0.0
    """When the job arrived on this node."""
    waits_since_unix_seconds: float = 0.0
    """When the job was first submitted, on any node; determines its age in the queue."""
    from_node: str = ""
    """The ID of the node from which the job migrated; empty if it did not."""
    came_epoch: int = 1
    """The epoch at which the job was submitted or migrated to this node."""
    is_settled: bool = False
    """The source node will not retry the commit."""
    right: str = ""
    """The last ownership token received or issued, in hexadecimal."""
    handed_work: str = ""
    """The encoded job during an ownership transfer; empty otherwise."""
    data_digest: str = ""
    """Digest of the migrated checkpoint, in hexadecimal; empty if none."""
    attempt: int = 0
    """The number of starts on this node."""
    gpus: tuple[str, ...] = ()
    boot_id: str = ""
    """The machine's boot ID when the attempt started, to detect a reboot."""
    started_unix_seconds: float | None = None
    ended_unix_seconds: float | None = None
    """When the end was recorded. Also set when the job is requeued."""
    exited_unix_seconds: float | None = None
    """When the attempt that has ended was last seen running, perhaps long before that."""
    stop: StopRequested | None = None
    """The request to stop the current or last attempt, if there was one."""
    result: Result | None = None
    reason: str = ""
    """The reason for the current phase."""
    exit_code: int | None = None
    exit_signal: int | None = None
    not_before_unix_seconds: float = 0.0
    """The earliest time of the next start, after a failed one."""
    promised_by_unix_seconds: float = 0.0
    """The target time for restarting a preempted job; 0 if none."""
    requeues_count: int = 0
    requeued_unix_seconds: float | None = None
    energy_joules: float | None = None
    """GPU energy of finished attempts; None if unknown."""
    tokens: float | None = None
    gpu_use: GpuUseTotals | None = None
    to_node: str = ""
    """The ID of the node to which the job was sent; `to_name` is its name."""
    to_name: str = ""
    moved_unix_seconds: tuple[float, ...] = ()
    """The times of the job's recent migrations, for rate limiting."""
    replaces: str = ""
    """The local job that this job will replace on another node; empty if none."""
    is_final: bool = False
    """The job has ended or left, and must not be resumed or reclaimed."""
    progress_lost: str = ""
    """The most recent loss of progress; kept across attempts and nodes."""
    progress_lost_unix_seconds: float | None = None
    is_start_refused: bool = False
    """The job last ended because its command could not be started."""
    earlier_attempts: int = 0
    """The number of starts before the job arrived on this node."""
    resumes_count: int = 0
    """How often a user resumed the job on this node."""
    limit_used_seconds: float = 0.0
    """Run time of finished attempts that counts towards `time_limit`; a resume resets it."""
    total_run_seconds: float | None = None
    """Run time of finished attempts on all nodes; None if there is none, or if one is unknown."""
    checkpoint: CheckpointEvidence | None = None
    """None until an attempt of a checkpointing job has ended."""
    crashes_count: int = 0
    """Crashes since the job's last progress, on any node; a resume resets it."""
    has_oom_kill: bool = False
    """The OOM killer ended a process whose work was not repeated; a resume resets it."""
    variables_digest: str = ""
    """Set once the job cannot start again and its spec has therefore lost its variables."""

    @property
    def history(self) -> JobHistory:
        """The totals of the job's finished attempts, and the number of starts on all nodes."""
        return JobHistory(
            attempts=self.earlier_attempts + self.attempt,
            requeues=self.requeues_count,
            energy_joules=self.energy_joules,
            tokens=self.tokens,
            gpu_use=self.gpu_use,
            progress_lost=self.progress_lost,
            progress_lost_unix_seconds=self.progress_lost_unix_seconds,
            limit_used_seconds=self.limit_used_seconds,
            total_run_seconds=self.total_run_seconds,
            checkpoint=self.checkpoint,
            crashes=self.crashes_count,
            has_oom_kill=self.has_oom_kill,
        )

    def with_port(self, port: int | None) -> Job:
        """Return the job with its attempt's port in the URLs that stand for that port."""
        spec = self.spec
        if not (port and spec and (lacks_port(spec.engine_url) or lacks_port(spec.metrics_url))):
            return self
        spec = replace(
            spec,
            engine_url=spec.engine_url and url_with_port(spec.engine_url, port),
            metrics_url=spec.metrics_url and url_with_port(spec.metrics_url, port),
        )
        return replace(self, spec=spec)

    def without_variables(self) -> Job:
        """Return the job with a digest in place of its variables."""
        if self.spec is None or not has_variables(self.spec):
            return self
        digest = variables_digest(dict(self.spec.environment))
        return replace(self, spec=without_variables(self.spec), variables_digest=digest)

    def archived(self) -> Job:
        """Return a finished job as a mere entry of the job list, which can never start again."""
        return replace(self.without_variables(), is_final=True)

    def run_seconds(self, now_unix_seconds: float) -> float:
        """Return the run time by the wall clock, for an attempt whose run time was not measured."""
        started = self.started_unix_seconds if self.is_live else None
        return self.limit_used_seconds + (max(0.0, now_unix_seconds - started) if started else 0.0)

    @property
    def shown_end_unix_seconds(self) -> float | None:
        """When the job ended or left the node; an outage does not delay that."""
        has_exit = self.ended_unix_seconds is not None and self.phase is not Phase.GONE
        if has_exit and self.exited_unix_seconds:
            return self.exited_unix_seconds
        return self.ended_unix_seconds

    @property
    def first_submitted_unix_seconds(self) -> float | None:
        """When the user submitted the job, on any node; None for a declined job."""
        return self.waits_since_unix_seconds or self.submitted_unix_seconds or None

    @property
    def is_recovered(self) -> bool:
        """Only a recovery brings a job to a node at a later epoch without a source node."""
        return self.came_epoch > 1 and not self.from_node

    @property
    def is_cancelled(self) -> bool:
        """Whether the current or last attempt was cancelled."""
        return self.stop is not None and self.stop.purpose is StopPurpose.CANCEL

    @property
    def is_resumable(self) -> bool:
        """Whether the job has ended and may be queued again.

        A job that checkpoints may have succeeded only because it exits with 0 on a signal.
        """
        if self.phase is not Phase.ENDED or self.is_final or self.is_cancelled:
            return False
        if self.spec is not None and self.spec.is_interactive:
            return False
        saves = self.spec is not None and self.spec.checkpoint == "app"
        return saves or self.result is not Result.SUCCEEDED

    @property
    def is_over_for_good(self) -> bool:
        """Whether neither a resume nor a reclaim can start the job from this record."""
        if self.phase is Phase.GONE:
            return self.is_final
        return self.phase is Phase.ENDED and not self.is_resumable

    @property
    def is_unfinished(self) -> bool:
        """Whether the job is resumable and has not succeeded."""
        return self.is_resumable and self.result is not Result.SUCCEEDED

    @property
    def awaits_resume(self) -> bool:
        """Whether the job stays until it is cancelled. A failed job must have progress to lose."""
        has_checkpoint = self.spec is not None and self.spec.checkpoint == "app"
        return self.is_unfinished and (has_checkpoint or self.result is not Result.FAILED)

    @property
    def public_reason(self) -> str:
        """The reason without the user's paths or the command that failed, which may be secret."""
        is_refused = self.is_start_refused and self.phase is Phase.ENDED
        if not is_refused and not start_error(self.reason):  # in records before 0.3.0
            return _CHANGED_FILES.sub("; submitted files ", self.reason)
        error = self.reason.rpartition(": ")[2]
        is_system_error = re.fullmatch(r"[A-Z][a-z/ ]+", error)  # as worded by strerror(3)
        return _CANNOT_START + (error if is_system_error else "see `esnode job show`")

    @property
    def awaits_predecessors(self) -> bool:
        """Whether the job must not start, because a job in its `after` or `after_any` is open."""
        return self.spec is not None and bool(self.spec.after or self.spec.after_any)

    @property
    def unknown_fields_reason(self) -> str:
        """Why the job must not start under this release; empty if it knows all the job's fields."""
        if self.spec is None or not self.spec.unknown_fields:
            return ""
        paths = ", ".join(f"`{path}`" for path, _ in self.spec.unknown_fields)
        return (
            f"the job sets {paths}, which this agent's release does not support; upgrade the "
            "agent, or cancel the job"
        )

    @property
    def is_eligible(self) -> bool:
        """Whether the job's spec lets it compete for resources now."""
        return not (self.awaits_predecessors or self.unknown_fields_reason)

    @property
    def shares_gpu(self) -> bool:
        """Whether other jobs may run on the job's GPU."""
        return self.spec is not None and self.spec.is_gpu_shared

    @property
    def is_held(self) -> bool:
        """Whether this node owns the job."""
        return self.phase in OWNED_PHASES

    @property
    def is_live(self) -> bool:
        """Whether the job may have processes on this node."""
        return self.phase in LIVE_PHASES

    @property
    def name(self) -> str:
        """The job's name; empty if it has no spec."""
        return "" if self.spec is None else self.spec.name

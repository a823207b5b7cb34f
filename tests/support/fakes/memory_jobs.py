"""A fake job runner that starts no processes.

Its jobs run until they are stopped, and never twice at once.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.process.adapters import AttemptStatus, JobAllocation


@dataclass
class Run:
    gpus: tuple[str, ...]
    attempt: int
    end: str = ""
    saves_count: int = 0


@dataclass
class MemoryJobs:
    """Holds the running jobs, and a record of every start."""

    runs: dict[JobId, Run] = field(default_factory=dict)
    starts: list[tuple[JobId, tuple[str, ...]]] = field(default_factory=list)
    pids: Sequence[int] = ()
    saves: bool = True
    exits_after_saving: bool = False
    saved_at: float | None = None
    folder: Path | None = None
    shared_gpus: set[str] = field(default_factory=set)

    def running(self) -> dict[JobId, tuple[str, ...]]:
        return {job: run.gpus for job, run in self.runs.items() if not run.end}

    def prepare(self) -> None:
        pass

    def start(self, job: Job, given: JobAllocation) -> AttemptStatus:
        assert job.id not in self.running(), "a second copy"
        taken = {gpu for gpus in self.running().values() for gpu in gpus}
        if job.shares_gpu:
            taken -= self.shared_gpus
            self.shared_gpus |= set(given.gpus)
        else:
            self.shared_gpus -= set(given.gpus)
        assert not taken & set(given.gpus), "a GPU is given twice"
        self.runs[job.id] = Run(gpus=given.gpus, attempt=job.attempt)
        self.starts.append((job.id, given.gpus))
        return self.look(job)

    def look(self, job: Job) -> AttemptStatus:
        run = self.runs[job.id]
        return AttemptStatus(
            is_supervised=True,
            is_running=not run.end,
            is_ended=bool(run.end),
            main_pid=None if run.end else 4242,
            pids=tuple(self.pids),
            end=run.end,
        )

    def groups_of(self, job: Job) -> tuple[Path, ...]:
        return () if self.folder is None else (self.folder / job.id,)

    def group_parents(self) -> tuple[Path, ...]:
        return ()

    def why_no_groups(self) -> str:
        return "jobs are in memory"

    def checkpoint(self, job: Job) -> None:
        self.runs[job.id].saves_count += 1
        if self.exits_after_saving:
            self.stop(job)

    def is_saved(self, job: Job) -> bool:
        return self.saves

    def saved_at_unix_seconds(self, job: Job) -> float | None:
        return self.saved_at

    def stop(self, job: Job) -> None:
        self.runs[job.id].end = "stopped"

    def kill(self, job: Job) -> None:
        self.stop(job)

    def why_not_dead(self, job: Job) -> str:
        return ""

    def sweep(self, owned: Mapping[JobId, int]) -> tuple[str, ...]:
        return ()

    def clean(self, job: Job) -> None:
        pass

"""Checks migration invariants against processes and disks, independently of the protocol.

At most one copy of a job runs, epochs never decrease, some disk holds the job, it resumes from its
latest checkpoint, and every migration eventually finishes.
"""

from collections.abc import Sequence
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.model.job_states import Phase
from simulations.checkers import Violation
from simulations.migration.node import MigrationNode
from simulations.migration.types import Process

OWNING_PHASES = (Phase.QUEUED, Phase.RUNNING, Phase.STOPPING, Phase.HANDED, Phase.ENDED)
VIOLATIONS_MAX = 20


@dataclass(slots=True, kw_only=True)
class ObservedJob:
    """The observed history of one job."""

    at: int = -1
    """Index of the node running the job, or -1."""
    epoch: int = 0
    saved_steps: int = 0
    is_lost: bool = False
    """The latest checkpoint is on a dead host from which the job was reclaimed."""


@dataclass(slots=True, eq=False)
class MigrationChecker:
    """Checks the migration invariants of one run."""

    violations: list[Violation] = field(default_factory=list)
    jobs: dict[str, ObservedJob] = field(default_factory=dict)
    starts_total: int = 0
    recovering: set[str] = field(default_factory=set)
    """Jobs that a destroyed host had or that were reclaimed; only a backup may hold them."""
    _epochs: dict[tuple[int, str], int] = field(default_factory=dict)

    def check_processes(self, now: float, nodes: Sequence[MigrationNode]) -> None:
        """Check the invariants on running processes."""
        running: dict[str, int] = {}
        for index, node in enumerate(nodes):
            for job, process in node.processes.items():
                if job in running:
                    self._accuse(now, job, f"runs at {running[job]} and at {index} at once")
                running[job] = index
                self._check_process(now, job, index, process)
            for job, folder in node.folders.items():
                seen = self.jobs.setdefault(job, ObservedJob())
                if not seen.is_lost and (folder.epoch >= seen.epoch or index == seen.at):
                    seen.saved_steps = max(seen.saved_steps, folder.steps)
        for job, seen in self.jobs.items():
            if job not in running:
                seen.at = -1

    def check_journals(self, now: float, nodes: Sequence[MigrationNode]) -> None:
        """Check the invariants on journals. This is slow, so it is called once per tick."""
        owned: dict[str, None] = {}
        known: dict[str, None] = {}
        for index, node in enumerate(nodes):
            for job in node.job_table:
                known[job.id] = None
                if job.phase in OWNING_PHASES:
                    owned[job.id] = None
                if job.epoch < self._epochs.get((index, job.id), 0):
                    self._accuse(now, job.id, f"job epoch decreased on node {index}")
                self._epochs[index, job.id] = job.epoch
        for job_id in known:
            if job_id not in owned and job_id not in self.recovering:
                self._accuse(now, job_id, "no journal holds the job")

    def excuse(self, job: str) -> None:
        """Allow a reclaimed job to lose its checkpoint."""
        seen = self.jobs.setdefault(job, ObservedJob())
        seen.saved_steps = 0
        seen.is_lost = True

    def check_final_state(self, now: float, nodes: Sequence[MigrationNode]) -> None:
        """Check that no migration or reservation remains after recovery."""
        for index, node in enumerate(nodes):
            for migration in node.migrations.values():
                plan = migration.departure.plan
                self._accuse(
                    now, plan.job, f"still migrating from {index}: {migration.departure.step}"
                )
            for reservation in node.arrivals.reservations:
                self._accuse(now, reservation, f"reservation remains on node {index}")
            for job in node.job_table:
                if job.phase is Phase.HANDED:
                    self._accuse(now, job.id, f"ownership transfer unconfirmed on node {index}")
        holders: dict[str, list[int]] = {}
        for index, node in enumerate(nodes):
            for job in node.job_table:
                if job.phase in OWNING_PHASES:
                    holders.setdefault(job.id, []).append(index)
        for job_id, indexes in holders.items():
            if len(indexes) > 1:
                self._accuse(now, job_id, f"owned by several nodes: {indexes}")

    def _check_process(self, now: float, job: str, index: int, process: Process) -> None:
        seen = self.jobs.setdefault(job, ObservedJob())
        if seen.at != index:
            self.starts_total += 1
            if process.epoch < seen.epoch:
                self._accuse(now, job, f"epoch {process.epoch} runs after epoch {seen.epoch}")
            if process.steps < seen.saved_steps:
                steps = f"from step {process.steps}, but {seen.saved_steps} were saved"
                self._accuse(now, job, f"resumed on node {index} {steps}")
        seen.at, seen.epoch, seen.is_lost = index, max(seen.epoch, process.epoch), False

    def _accuse(self, now: float, job: str, what: str) -> None:
        if len(self.violations) < VIOLATIONS_MAX:
            self.violations.append(Violation(at_seconds=now, node=job, what=what))

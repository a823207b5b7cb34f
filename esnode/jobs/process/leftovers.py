"""Finds and kills leftover job processes, and confirms that none remain before a restart.

A job's *epoch* increases whenever it changes its node, and its *supervisor* is the small process
that runs it and records its exit. A parameter named `runs` selects one job's epochs.

Processes are found by cgroup, and by their *tag*: the job id in their environment. Supervisors are
found by their lock.

Invariant: `why_not_dead` is empty only if no process of the job can still run, because the job may
then start again. A process that cannot be inspected is never assumed dead.
"""

import contextlib
import os
import signal
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from cluster.base import system
from cluster.base.structs import dataclass
from esnode.base.clock import monotonic_seconds
from esnode.jobs.hook.esnode_hook.process_environments import EnvironmentReader
from esnode.jobs.model.ids import JobId, is_job_id
from esnode.jobs.process import cgroups, launch, processes

POLL_SECONDS = 0.01
ASK_SECONDS = 1.0
"""Time for the supervisor to kill the job itself, which records the exit status."""
KILL_SECONDS = 2.0
"""Time limit for one direct kill attempt; callers retry."""
HOLD_ROUNDS = 10
"""Limit on the rounds of stopping processes and looking for new children, before the kill."""
SHOWN_PIDS = 5
Identity = tuple[int, int]
"""A pid, and its start in ticks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JobEpochs:
    """The attempts of one job within an epoch range."""

    job: JobId
    lowest: int = 0
    highest: int

    def has(self, job: str, epoch: int) -> bool:
        """Return whether the job and epoch are in this range."""
        return job == self.job and self.lowest <= epoch <= self.highest


class LeftoverProcesses:
    """Manages leftover processes of one agent's jobs.

    `why_not_dead` confirms an exit, and `kill` forces one. `sweep` kills whatever runs without
    being owned by this node. Several agents can share a host, so a process or cgroup counts only if
    it has this agent's id, or none.
    """

    def __init__(self, folder: Path, groups: cgroups.Cgroups) -> None:
        self._folder = folder
        self._groups = groups
        self._agent = launch.agent_of(folder)
        self._environments = EnvironmentReader()

    def why_not_dead(self, runs: JobEpochs) -> str:
        """Describe the job's remaining processes; empty once all are confirmed gone."""
        try:
            if self._has_supervisor(runs):
                return "its supervisor still runs"
            scan = processes.scan_tagged(self._environments)
            remaining = self._select_processes(runs, scan.named)
            # Use the same scan: a process that hung during it was missed, even if it has recovered.
            hung = [] if remaining else self._hung_candidates(runs, scan.silent)
        except OSError as error:
            return f"cannot inspect processes: {error.filename}: {error.strerror}"
        if hung:
            return f"process {hung[0]} may belong to the job, but hangs and cannot be inspected"
        if not remaining:
            return ""
        shown = ", ".join(str(pid) for pid, _ in remaining[:SHOWN_PIDS])
        return f"{len(remaining)} of its processes are left ({shown})"

    def kill(self, runs: JobEpochs) -> None:
        """Kill these attempts, sparing the supervisor so that it can persist the exit."""
        spared = self.signal_supervisor(runs, signal.SIGQUIT, signal.SIGCONT)
        deadline = monotonic_seconds() + ASK_SECONDS
        with contextlib.suppress(OSError):
            while self._has_supervisor(runs) and self._find(runs, spared):
                if monotonic_seconds() > deadline:
                    break
                time.sleep(POLL_SECONDS)
            self._freeze_and_kill(runs, spared)

    def signal_supervisor(self, runs: JobEpochs, *numbers: signal.Signals) -> Identity | None:
        """Signal the supervisor and return its identity, if known."""
        state = read_state(self._folder / runs.job)
        if state is None or not runs.has(runs.job, state.epoch):
            return None
        with contextlib.suppress(OSError):
            if not is_locked(self._folder / runs.job / launch.LOCK):
                return None  # after a reboot, another process can have its pid and start time
        process = state.supervisor
        for number in numbers:
            processes.signal_all([(process.pid, process.start_ticks)], number)
        return process.pid, process.start_ticks

    def _has_supervisor(self, runs: JobEpochs) -> bool:
        if not is_locked(self._folder / runs.job / launch.LOCK):
            return False
        state = read_state(self._folder / runs.job)
        return state is None or runs.has(runs.job, state.epoch)

    def _freeze_and_kill(self, runs: JobEpochs, spared: Identity | None) -> None:
        """Freeze all processes so that none can fork, then kill them. Raises `OSError`."""
        deadline = monotonic_seconds() + KILL_SECONDS
        while (remaining := self._find(runs, spared)) and monotonic_seconds() < deadline:
            paths = self._paths(runs)
            cgroups.kill_groups(paths)
            cgroups.freeze(paths, is_frozen=True)
            for _ in range(HOLD_ROUNDS):
                processes.signal_all(remaining, signal.SIGSTOP)
                known = set(remaining)
                new = [process for process in self._find(runs, spared) if process not in known]
                if not new:
                    break
                remaining += new
            processes.kill_all(remaining)
            cgroups.freeze(paths, is_frozen=False)
            time.sleep(POLL_SECONDS)

    def _find(self, runs: JobEpochs, spared: Identity | None = None) -> list[Identity]:
        """Find processes by cgroup or job id. Raises `OSError`."""
        return self._select_processes(runs, processes.scan_tagged(self._environments).named, spared)

    def _select_processes(
        self,
        runs: JobEpochs,
        tagged: Sequence[processes.TaggedProcess],
        spared: Identity | None = None,
    ) -> list[Identity]:
        found = {pid: processes.start_ticks(pid) for pid in cgroups.pids_in(self._paths(runs))}
        found |= {
            process.pid: process.start_ticks
            for process in tagged
            if runs.has(process.job, process.epoch) and self._is_ours(process)
        }
        return [
            (pid, ticks)
            for pid, ticks in found.items()
            if ticks is not None and (pid, ticks) != spared
        ]

    def _hung_candidates(self, runs: JobEpochs, hung: Mapping[int, int]) -> list[int]:
        """Return hung processes that may belong to the job, by owner and start time.

        Unnecessary with cgroups, which only root can leave.
        """
        if self._groups.parents:
            return []
        state = read_state(self._folder / runs.job)
        if state is None:
            return []  # never started on this node
        return [
            pid
            for pid, ticks in hung.items()
            if ticks >= state.supervisor.start_ticks
            and processes.owner_of(pid) in (self._owner_of(runs.job), os.geteuid())
        ]

    def _owner_of(self, job: JobId) -> int | None:
        try:
            return (self._folder / job / launch.WORK).stat().st_uid
        except OSError:
            return None

    def _paths(self, runs: JobEpochs) -> Sequence[Path]:
        return [
            path
            for name in self._groups.names()
            if (job_epoch := split_group(name, self._agent)) is not None and runs.has(*job_epoch)
            for path in self._groups.paths_of(name)
        ]

    def _is_ours(self, process: processes.TaggedProcess) -> bool:
        """Return whether a tagged process belongs to this agent and the job's user.

        The agent's own uid also counts: it covers processes before setuid and non-dumpable ones.
        Another agent on the host may run the same job after a migration.
        """
        if process.agent not in ("", self._agent):
            return False
        owner = self._owner_of(process.job)
        return owner is not None and process.uid in (owner, os.geteuid())

    def sweep(self, owned: Mapping[JobId, int]) -> tuple[str, ...]:
        """Kill job epochs that this node does not own; return a message for each."""
        unowned = {(job, epoch) for job, epoch in self._running() if owned.get(job) != epoch}
        lines = []
        for job, epoch in sorted(unowned):
            runs = JobEpochs(job=job, lowest=epoch, highest=epoch)
            self.kill(runs)
            left = self._end_supervisor(runs)
            line = f"killed processes of job {job}, epoch {epoch}: not owned by this node"
            lines.append(line + (f"; but {left}" if left else ""))
        for name in self._groups.names():
            job_epoch = split_group(name, self._agent)
            if job_epoch is None:
                continue
            job, epoch = job_epoch
            if owned.get(job) != epoch and self._is_known(job):
                cgroups.remove(self._groups.paths_of(name))
        return tuple(lines)

    def _running(self) -> list[tuple[JobId, int]]:
        """Return the job and epoch of all running job processes."""
        tagged = processes.scan_tagged(self._environments).named
        found = [(process.job, process.epoch) for process in tagged if self._is_ours(process)]
        for name in self._groups.names():
            job_epoch = split_group(name, self._agent)
            if job_epoch is not None and self._is_known(job_epoch[0]):
                with contextlib.suppress(OSError):
                    if cgroups.pids_in(self._groups.paths_of(name)):
                        found.append(job_epoch)
        return found

    def _is_known(self, job: JobId) -> bool:
        """Exclude jobs of other agents on this host."""
        return (self._folder / job).is_dir()

    def _end_supervisor(self, runs: JobEpochs) -> str:
        """Wait briefly for an unowned job's supervisor, then kill it."""
        deadline = monotonic_seconds() + ASK_SECONDS
        while (reason := self.why_not_dead(runs)) and monotonic_seconds() < deadline:
            time.sleep(POLL_SECONDS)
        if reason:
            with contextlib.suppress(OSError):
                self._freeze_and_kill(runs, None)
            reason = self.why_not_dead(runs)
        return reason

    def clean(self, runs: JobEpochs) -> None:
        """Remove the cgroups if possible; otherwise the next agent start does."""
        with contextlib.suppress(OSError):
            cgroups.remove(self._paths(runs))


def group_of(job: JobId, epoch: int, folder: Path) -> str:
    """Return the cgroup name for a job epoch; `folder` is the agent's jobs directory."""
    return f"{job}-{epoch}-{launch.agent_of(folder)}"


def split_group(name: str, agent: str) -> tuple[JobId, int] | None:
    """Parse a cgroup name into job and epoch; None if it is not this agent's."""
    job, _, rest = name.partition("-")
    epoch, _, group_agent = rest.partition("-")
    is_ours = is_job_id(job) and epoch.isdecimal() and group_agent in ("", agent)
    return (JobId(job), int(epoch)) if is_ours else None


def read_state(folder: Path) -> launch.SupervisorState | None:
    """Read the supervisor's state; None if missing or unreadable."""
    try:
        return launch.read_state(folder)
    except launch.StateUnreadable:
        return None


def is_locked(path: Path) -> bool:
    """Return whether a supervisor holds the job's lock. Raises `OSError`."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError, NotADirectoryError:
        return False
    try:
        system.lock_file(descriptor, is_shared=True)
    except BlockingIOError:
        return True
    finally:
        os.close(descriptor)
    return False

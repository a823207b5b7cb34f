"""Tracks the scheduler's jobs on this node: their GPUs, energy and time spent capped.

The scheduler names a job's GPUs by number, but does not say in which order it counts them.
`gpu_numbering` lists the possible orders (*numberings*), and `JobTable.locate` picks the one that
agrees with where the jobs' processes run. A GPU is *capped* while a power limit lowers its clocks.
"""

from collections import Counter
from collections.abc import Callable, Iterable

from msgspec import Struct, field

from esnode.control.schedulers.gpu_numbering import numberings
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob, TrackedJob
from esnode.model.readings.clock_causes import is_power_throttled
from esnode.model.readings.snapshot import GpuState, Snapshot

ENDED_MAX = 50
GAP_SECONDS_MAX = 5.0
"""A longer time between ticks was not observed, and is not counted as capped."""


class JobTable(Struct):
    """Persisted, so that priorities and usage survive a restart while the scheduler is down."""

    running: dict[str, TrackedJob] = field(default_factory=dict)
    ended: list[TrackedJob] = field(default_factory=list)
    numbering: str = "driver"
    """The order of the scheduler's GPU numbers that best fitted the jobs' processes."""

    def update(self, jobs: Iterable[SchedulerJob], now: float) -> None:
        """Replace the running jobs."""
        unmatched = {(entry.job.id, entry.job.attempt): entry for entry in self.running.values()}
        self.running = {}
        for job in jobs:
            entry = unmatched.pop((job.id, job.attempt), TrackedJob(job=job))
            self.running[job.id] = entry
            entry.job = job
        for entry in unmatched.values():
            entry.ended_unix_seconds = now
        self.ended = [*self.ended, *unmatched.values()][-ENDED_MAX:]

    def locate(self, snapshot: Snapshot) -> None:
        """Find the GPUs that each job holds: those that it uses, and the rest of its allocation."""
        if not self.running:
            return
        by_name = gpus_by_job(snapshot)
        orders = numberings(snapshot.gpus)
        jobs = [entry.job for entry in self.running.values()]
        used = {job.id: by_name.get(job.cgroup_id) or by_name.get(job.id, set()) for job in jobs}

        def allocated(job: SchedulerJob, order: str) -> set[str]:
            return {orders[order][index] for index in job.gpu_indices if index in orders[order]}

        def misfits(order: str) -> int:
            return sum(len(used[job.id] - allocated(job, order)) for job in jobs)

        # Choose the numbering that explains the most processes. On a tie, keep the present one.
        best = min(orders, key=lambda order: (misfits(order), order != self.numbering))
        if self.numbering in orders:
            self.numbering = best
        for entry in self.running.values():
            job = entry.job
            allocation = allocated(entry.job, best)
            # Another job's process on a GPU that it was not given shows that the number is wrong.
            used_by_mistake = {
                gpu for other in jobs for gpu in used[other.id] - allocated(other, best)
            }
            # Add unused GPUs of the allocation, but only up to the size of the allocation.
            idle_count = max(0, len(allocation) - len(used[job.id]))
            idle = sorted(allocation - used[job.id] - used_by_mistake)[:idle_count]
            held = (*used[job.id], *idle)
            if held:
                entry.gpus = tuple(sorted(held))
            else:
                entry.gpus = tuple(gpu for gpu in entry.gpus if gpu not in used_by_mistake)

    def meter(
        self,
        previous: Snapshot,
        snapshot: Snapshot,
        is_own_limit: Callable[[str], bool] = lambda gpu: False,
    ) -> None:
        """Add the usage between two snapshots. A job at its own limit does not count as capped."""
        # Limit the interval, so that a long gap between snapshots is not counted in full.
        seconds = min(GAP_SECONDS_MAX, snapshot.taken_at_seconds - previous.taken_at_seconds)
        counters = {gpu.uuid: gpu.energy_joules_total for gpu in previous.gpus}
        users = Counter(uuid for entry in self.running.values() for uuid in entry.gpus)
        for entry in self.running.values():
            gpus = [gpu for gpu in snapshot.gpus if gpu.uuid in entry.gpus]
            for gpu in gpus:
                before = counters.get(gpu.uuid)
                after = gpu.energy_joules_total
                # The energy of a shared GPU cannot be attributed to one job.
                if users[gpu.uuid] == 1 and before is not None and after is not None:
                    entry.energy_joules = (entry.energy_joules or 0.0) + max(0.0, after - before)
            capped = {_is_capped(gpu) and not is_own_limit(gpu.uuid) for gpu in gpus}
            capped.discard(None)  # if no GPU reports its state, the time stays unknown
            if capped:
                added_seconds = seconds if any(capped) else 0.0
                entry.capped_seconds = (entry.capped_seconds or 0.0) + added_seconds


def gpus_by_job(snapshot: Snapshot) -> dict[str, set[str]]:
    """Return the GPUs on which telemetry finds each Slurm job or pod."""
    by_job: dict[str, set[str]] = {}
    for use in snapshot.gpu_jobs.jobs:
        if use.kind in ("slurm", "hpc", "kubernetes"):
            by_job.setdefault(use.name, set()).add(use.uuid)
    return by_job


def _is_capped(gpu: GpuState) -> bool | None:
    return None if gpu.reading is None else is_power_throttled(gpu.reading)

"""Job statistics for `/metrics` and rack gossip.

A job in phase `HANDED` has been sent to another node, which has not confirmed it yet. In
`JobCounts`, `held` counts those whose destination does not answer. In `JobStats`, a *move* is a
migration, a *turn* is a job event such as a start, a *place* is a reservation for an inbound job,
and *other* work is GPU work that esnode does not manage.
"""

from collections.abc import Iterator

from cluster.base.rows import printable
from cluster.status.model import JobCounts
from esnode.jobs.cluster.service import ClusterJobService
from esnode.jobs.inventory.workloads import Workload
from esnode.jobs.manager import WorkloadManager
from esnode.model.job_states import OWNED_PHASES, Phase
from esnode.telemetry.metrics.model import JobStats

STATES = (Phase.QUEUED, Phase.RUNNING, Phase.STOPPING, Phase.HANDED, Phase.UNREADABLE)


def count_for_rack(workloads: WorkloadManager, moves: ClusterJobService) -> JobCounts:
    """Count each of this node's jobs once; counts are unknown until the journal is loaded."""
    if workloads.error:
        return JobCounts()
    migrating_jobs = moves.outbound.why_held_back()
    unanswered = moves.outbound.unanswered
    running = migrating = held = queued = 0
    for job in workloads.job_table.held(*OWNED_PHASES, Phase.HANDED):
        if job.id in unanswered:
            held += 1
        elif job.phase is Phase.HANDED or job.id in migrating_jobs:
            migrating += 1
        elif job.phase is Phase.QUEUED:
            queued += 1
        else:
            running += 1
    return JobCounts(running=running, migrating=migrating, held=held, queued=queued)


def count_jobs(workloads: WorkloadManager, moves: ClusterJobService) -> JobStats:
    """Collect job and migration metrics."""
    counts = {phase: len(workloads.job_table.held(phase)) for phase in STATES}

    # After an error of the workload manager, the counts are reported as unknown and not as zero.
    is_known = not workloads.error

    # The GPUs and the draw of workloads that are not esnode jobs, by the kind of their owner.
    other_gpus: dict[str, set[str]] = {}
    other_watts: dict[str, float] = {}
    for workload in workloads.others.now:
        other_gpus.setdefault(workload.owner.kind, set()).update(workload.gpus)
        if workload.power_watts is not None:
            watts_so_far = other_watts.get(workload.owner.kind, 0.0)
            other_watts[workload.owner.kind] = watts_so_far + workload.power_watts
    migration_counts = moves.outbound.counts
    return JobStats(
        states=tuple(((str(phase),), counts[phase] if is_known else None) for phase in STATES),
        turns_total=tuple(
            ((turn,), count) for turn, count in sorted(workloads.event_counts.items())
        ),
        energy_joules_total=workloads.meter.joules_total,
        has_error=bool(workloads.error),
        other_gpus=tuple(((kind,), len(gpus)) for kind, gpus in sorted(other_gpus.items())),
        other_power_watts=tuple(((kind,), watts) for kind, watts in sorted(other_watts.items())),
        moves_under_way=len(moves.outbound.why_held_back()),
        places_kept=len(moves.places()),
        moves_total=tuple(sorted(migration_counts.ends.items())),
        move_seconds_total=tuple(
            ((step,), sum_) for step, sum_ in sorted(migration_counts.step_seconds.items())
        ),
        move_bytes_total=migration_counts.checkpoint_bytes,
        move_downtime_seconds_total=migration_counts.downtime_seconds,
        training=tuple(_training_figures(workloads)),
        unused_seconds=tuple(_unused_seconds(workloads)),
    )


def _job_labels(workload: Workload) -> tuple[str, ...]:
    name = workload.tracked.job.name if workload.tracked else workload.name
    return workload.manager, printable(workload.id), printable(name[:128])


def _unused_seconds(workloads: WorkloadManager) -> Iterator[tuple[tuple[str, ...], float]]:
    if workloads.snapshot is None:
        return
    for workload in workloads.inventory.workloads(workloads.snapshot):
        is_job = workload.job is not None or workload.is_scheduled
        if is_job and (unused := workloads.inventory.unused.of(workload)) is not None:
            yield _job_labels(workload), int(unused.seconds)


def _training_figures(
    workloads: WorkloadManager,
) -> Iterator[tuple[tuple[str, ...], dict[str, float | None]]]:
    if workloads.snapshot is None or not workloads.inventory.paces:
        return
    for workload in workloads.inventory.with_cpu_jobs(workloads.snapshot):
        if workload.pace is None or (training := workload.pace.training) is None:
            continue
        labels = _job_labels(workload)
        done = min(1.0, training.step / training.last_step) if training.last_step else None
        yield labels, training._asdict() | {"total": workload.pace.total, "done_ratio": done}

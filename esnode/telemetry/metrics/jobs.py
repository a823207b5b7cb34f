"""Job and migration metrics. To bound cardinality, only running jobs have an ID label.

A `_family` call in the table takes label names, then one row per metric: (name without ``esnode_``,
Prometheus type, HELP text, reader). A *reader* takes the `MetricsView` of one scrape and yields
(label values, value) pairs. None produces no series.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from esnode.telemetry.metrics.model import JobStats, MetricsView, Sample, Value, families


def _one(get: Callable[[JobStats], Value]) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one unlabelled series from the jobs' statistics."""

    def read(view: MetricsView) -> Iterator[Sample]:
        if view.jobs is not None:
            yield (), get(view.jobs)

    return read


def _each(
    expand: Callable[[JobStats], Iterable[Sample]],
) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read the series that `expand` extracts from the jobs' statistics."""

    def read(view: MetricsView) -> Iterator[Sample]:
        if view.jobs is not None:
            yield from expand(view.jobs)

    return read


def _training(name: str) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one training figure of each workload that counts steps."""
    return _each(lambda jobs: ((labels, figures[name]) for labels, figures in jobs.training))


_family = partial(families, "jobs", basic=frozenset({"jobs"}))

JOBS = (
    *_family(
        ("state",),
        (
            "jobs",
            "gauge",
            "Queued, running, migrated and unreadable jobs of this node, by state.",
            _each(lambda j: j.states),
        ),
    ),
    *_family(
        ("turn",),
        (
            "job_turns_total",
            "counter",
            "Job transitions since the agent started: submitted, started, requeued or the final state.",
            _each(lambda j: j.turns_total),
        ),
    ),
    *_family(
        ("kind", "job_id", "job_name"),
        (
            "job_steps_total",
            "counter",
            "Training steps of a running job on this node, from --instrument or esnode_progress_total.",
            _training("total"),
        ),
        (
            "job_step_energy_joules",
            "gauge",
            "GPU energy of a job's recent steps, per step, without evaluations and checkpoints.",
            _training("joules_per_step"),
        ),
        (
            "job_progress_ratio",
            "gauge",
            "Completed part of a job's steps, if its framework knows their total.",
            _training("done_ratio"),
        ),
        (
            "job_remaining_seconds",
            "gauge",
            "Estimated time until a job's last step, at its present speed.",
            _training("remaining_seconds"),
        ),
        (
            "job_gpu_unused_seconds",
            "gauge",
            "Time for which a running job has left a GPU below 1% utilization; 0 until that lasts 60 s, and absent if the utilization is unknown.",
            _each(lambda j: j.unused_seconds),
        ),
    ),
    *_family(
        ("kind",),
        (
            "other_work_gpus",
            "gauge",
            "GPUs held by workloads outside esnode, by workload manager: systemd, slurm, kubernetes, container, session, process.",
            _each(lambda j: j.other_gpus),
        ),
        (
            "other_work_power_watts",
            "gauge",
            "Power draw of GPUs used exclusively by workloads outside esnode, by workload manager.",
            _each(lambda j: j.other_power_watts),
        ),
    ),
    *_family(
        (),
        (
            "job_energy_joules_total",
            "counter",
            "GPU energy consumed by jobs since the agent started.",
            _one(lambda j: j.energy_joules_total),
        ),
        (
            "jobs_trouble",
            "gauge",
            "1 while jobs cannot be submitted or started because the job journal is unusable.",
            _one(lambda j: j.has_error),
        ),
    ),
    *_family(
        (),
        (
            "migrations_under_way",
            "gauge",
            "Outbound migrations in progress.",
            _one(lambda j: j.moves_under_way),
        ),
        (
            "migration_places",
            "gauge",
            "Reservations held for inbound migrations.",
            _one(lambda j: j.places_kept),
        ),
        (
            "migration_bytes_total",
            "counter",
            "Checkpoint bytes sent in outbound migrations since the agent started.",
            _one(lambda j: j.move_bytes_total),
        ),
        (
            "migration_downtime_seconds_total",
            "counter",
            "Job downtime caused by migrations, from the local stop to the destination's acknowledgement.",
            _one(lambda j: j.move_downtime_seconds_total),
        ),
    ),
    *_family(
        ("result", "reason"),
        (
            "migrations_total",
            "counter",
            "Finished outbound migrations since the agent started, by reason and result: released (migrated), reowned (destination declined) or aborted.",
            _each(lambda j: j.moves_total),
        ),
    ),
    *_family(
        ("step",),
        (
            "migration_seconds_total",
            "counter",
            "Time that finished migrations spent in each step.",
            _each(lambda j: j.move_seconds_total),
        ),
    ),
)

"""The efficiency report: energy, tokens per joule and savings, each measured or estimated."""

from collections.abc import Sequence

from esnode.control.policy.optimizer import PowerOptimizer, Session
from esnode.jobs.inventory.metering import JobUsage, UsageAccumulator
from esnode.jobs.inventory.workloads import Workload, own_workload
from esnode.jobs.manager import WorkloadManager
from esnode.model.documents.policies import (
    EfficiencyFigure,
    EfficiencyStatus,
    WorkloadTuning,
    WorkloadUsage,
)
from esnode.model.job_states import Phase
from esnode.model.readings.snapshot import Snapshot
from esnode.model.routes.control import EFFICIENCY

ENDED_JOBS_MAX = 20


class EfficiencyReport:
    """Meters the workloads that are not esnode jobs, and reports on all."""

    def __init__(self, jobs: WorkloadManager, optimizer: PowerOptimizer) -> None:
        self._jobs = jobs
        self._optimizer = optimizer
        self._external: dict[tuple[str, str], UsageAccumulator] = {}
        """The usage of each workload that is not an esnode job, by `Workload.key`."""

    def observe(self, snapshot: Snapshot, workloads: Sequence[Workload]) -> None:
        """Add a snapshot's energy and tokens."""
        before = self._external
        self._external = {}
        for workload in workloads:
            if workload.job is not None:
                continue
            usage = before.get(workload.key, UsageAccumulator())
            self._external[workload.key] = usage
            usage.take_tokens([workload.app] if workload.app else [])
            for gpu in snapshot.gpus:
                if gpu.uuid in workload.gpus:
                    usage.take_energy(gpu)
                # Forget the GPU's energy counter, so that other work on it is not charged to this
                # workload.
                else:
                    usage.gpu_joules.pop(gpu.uuid, None)

    def document(self, snapshot: Snapshot, workloads: Sequence[Workload]) -> EfficiencyStatus:
        """Report the node, its running workloads and its most recently ended jobs."""
        power = snapshot.power.node
        is_metered = power is not None and not power.is_estimated
        ended = [
            job for job in self._jobs.job_table if job.phase is Phase.ENDED and job.energy_joules
        ]
        listed = [*workloads, *(own_workload(job, snapshot) for job in ended[-ENDED_JOBS_MAX:])]
        return {
            "schema": EFFICIENCY.schema,
            "node": {
                "power_watts": _figure(None if power is None else power.power_watts, is_metered),
                "energy_joules": _figure(snapshot.power.node_energy_joules_total, is_metered),
                "tokens_per_joule": _figure(snapshot.app.tokens_per_joule, is_metered),
                "saved_joules": _figure(self._optimizer.node_saved_joules, False),
            },
            "jobs": [
                {
                    **self._row(workload, snapshot, workloads),
                    **_tuning(self._optimizer.sessions.get(workload.key), is_metered),
                }
                for workload in listed
            ],
        }

    def _row(
        self, workload: Workload, snapshot: Snapshot, running: Sequence[Workload]
    ) -> WorkloadUsage:
        """Return a workload's figures. They are estimates while it shares a GPU with other work."""
        usage = self._usage(workload)
        is_running = workload in running
        gpus = set(workload.gpus)
        gpu_users = [other for other in running if not gpus.isdisjoint(other.gpus)]
        is_alone = not is_running or len(gpu_users) == 1
        draws = [
            gpu.reading.power_watts
            for gpu in snapshot.gpus
            if gpu.uuid in gpus and gpu.reading and gpu.reading.power_watts is not None
        ]
        tokens = usage.tokens
        joules = usage.energy_joules
        tracked = workload.tracked  # its usage also covers the time before this report began

        # A sum over only some of the workload's GPUs would understate the draw.
        has_draw = is_running and len(draws) == len(gpus)
        return {
            "id": workload.id,
            "name": workload.name,
            "kind": workload.kind,
            "is_running": is_running,
            "gpus": list(workload.gpus),
            "power_watts": _figure(sum(draws) if has_draw else None, is_alone),
            "energy_joules": _figure((tracked and tracked.energy_joules) or joules, is_alone),
            "capped_seconds": _figure(tracked.capped_seconds if tracked else None, True),
            "tokens_per_joule": _figure(
                tokens / joules if tokens is not None and joules else None, is_alone
            ),
            "saved_joules": _figure(self._optimizer.saved_joules.get(workload.key), False),
        }

    def _usage(self, workload: Workload) -> JobUsage:
        """Return a workload's energy and tokens. For an esnode job, they cover all its attempts."""
        if (job := workload.job) is None:
            metered = self._external.get(workload.key, UsageAccumulator())
            return JobUsage(energy_joules=metered.joules, tokens=metered.tokens)
        attempt = self._jobs.meter.use_of(job) if job.is_live else JobUsage()
        return JobUsage(
            energy_joules=_add(job.energy_joules, attempt.energy_joules),
            tokens=_add(job.tokens, attempt.tokens),
        )


def _tuning(session: Session | None, is_metered: bool) -> WorkloadTuning:
    """Return the optimizer's part of a row. The ratios are known once the search has settled."""
    saved = None
    slowdown = None
    if session and (search := session.tuner.search) and search.is_settled:
        baseline = search.joules_per_unit(search.top_watts)
        saved = 1 - search.joules_per_unit(search.limit_watts) / baseline
        slowdown = search.slowdown_ratio(search.limit_watts)
    return {
        "optimizer": session.phase if session else "off",
        "detail": session.detail if session else "",
        "limit_watts": session.tuner.limit_watts if session else None,
        "saved_ratio": _figure(saved, is_metered),
        "slowdown_ratio": _figure(slowdown, True),
    }


def _figure(value: float | None, is_measured: bool) -> EfficiencyFigure | None:
    """Return a value together with whether it is measured or estimated; None if it is unknown."""
    basis = "measured" if is_measured else "estimated"
    return None if value is None else {"value": value, "basis": basis}


def _add(first: float | None, second: float | None) -> float | None:
    """Add two optional amounts. The sum is None only if both are."""
    return second if first is None else first + (second or 0.0)

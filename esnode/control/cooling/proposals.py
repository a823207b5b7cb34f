"""Thermal action proposals, in escalating order: exclude, lower power, checkpoint, stop.

The thermal controller may act only after the guardrails have approved a *proposal*, which names the
action, its target and the *evidence*: the readings that justify it.

Each step is a separate rule with its own cooldown and audit record.
"""

from cluster.base.structs import dataclass
from esnode.control.cooling.policy import ThermalDecision
from esnode.control.guardrails.types import THERMAL, Evidence, Proposal
from esnode.model.readings.thermal_severity import ThermalSample

NO_NEW_WORK = "no-new-work"
LESS_POWER = "less-power"
DRAIN = "drain"
STOP = "stop"

RESTART_DEADLINE_SECONDS = 7200.0
"""Restart deadline for a stopped job, after which it gets the maximum aging bonus."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HotJob:
    """A job on a hot GPU."""

    id: str
    name: str
    owner: str
    can_save: bool
    """The job checkpoints on request."""
    unstoppable_reason: str
    """Why the job cannot be stopped; otherwise empty."""

    @property
    def label(self) -> str:
        """Name and short ID, for display."""
        return f"{self.name} ({self.id[-8:]})"


def evidence_of(
    decision: ThermalDecision, *, now: float, interval_seconds: float
) -> tuple[Evidence, ...]:
    """Return the GPU's available sensor readings as evidence."""
    sample = decision.sample
    if sample is None:
        return ()
    age = max(0.0, now - sample.at_seconds)
    source = f"gpu {decision.gpu}"
    evidence = [
        Evidence(
            what=f"{warmth.sensor} temperature" if warmth.sensor != "margin" else "margin to limit",
            value=warmth.celsius if warmth.sensor != "margin" else -warmth.celsius,
            unit="C",
            age_seconds=age,
            interval_seconds=interval_seconds,
            source=source,
        )
        for warmth in sample.temperatures
    ]
    if sample.is_slowed_by_heat:
        evidence.append(
            Evidence(
                what="thermal slowdown active",
                value="yes",
                age_seconds=age,
                interval_seconds=interval_seconds,
                source=source,
            )
        )
    return tuple(evidence)


def exclude_gpu(decision: ThermalDecision, evidence: tuple[Evidence, ...]) -> Proposal:
    """Propose excluding the GPU from scheduling."""
    return Proposal(
        feature=THERMAL.name,
        rule=NO_NEW_WORK,
        target=f"gpu {decision.gpu}",
        action="exclude the GPU from scheduling",
        evidence=evidence,
        expects="running jobs continue; no new jobs start",
        about=(decision.gpu,),
    )


def lower_power_limit(
    decision: ThermalDecision,
    evidence: tuple[Evidence, ...],
    *,
    in_force: Evidence,
    jobs: tuple[HotJob, ...],
) -> Proposal:
    """Propose lowering the power limit until the GPU recovers."""
    return Proposal(
        feature=THERMAL.name,
        rule=LESS_POWER,
        target=f"gpu {decision.gpu}",
        action=f"lower the power limit to {decision.ceiling_watts} W, and further while the GPU "
        "stays hot",
        evidence=(*evidence, in_force),
        expects="the GPU cools; after recovery the limit rises by 2% every 30 s",
        about=(decision.gpu, *_names(jobs)),
    )


def drain(
    decision: ThermalDecision, evidence: tuple[Evidence, ...], jobs: tuple[HotJob, ...]
) -> Proposal:
    """Propose checkpointing the GPU's jobs. A job may exit after saving, and is then requeued."""
    labels = ", ".join(job.label for job in jobs)
    return Proposal(
        feature=THERMAL.name,
        rule=DRAIN,
        target=f"gpu {decision.gpu}",
        action=f"checkpoint {labels} and start no new jobs on the GPU",
        evidence=evidence,
        expects="little progress is lost if the jobs must stop",
        about=(decision.gpu, *_names(jobs)),
    )


def stop(decision: ThermalDecision, evidence: tuple[Evidence, ...], job: HotJob) -> Proposal:
    """Propose stopping and requeueing a job, with a checkpoint if supported."""
    # L4 and L6 name the levels of intervention, as they appear in the audit log.
    action = (
        "L4: checkpoint and stop the job"
        if job.can_save
        else "L6: stop the job without a checkpoint"
    )
    return Proposal(
        feature=THERMAL.name,
        rule=STOP,
        target=f"job {job.id}",
        action=f"{action}, then requeue it",
        evidence=evidence,
        expects=(
            f"GPU {decision.gpu} cools; the job restarts elsewhere "
            f"within {RESTART_DEADLINE_SECONDS / 3600:g} h"
        ),
        about=(decision.gpu, job.name),
        gpu_owners=(job.owner,),
    )


def _names(jobs: tuple[HotJob, ...]) -> tuple[str, ...]:
    """Return job IDs and names, for audit searches."""
    return (*(job.id for job in jobs), *(job.name for job in jobs))


def limit_evidence(
    gpu: str, watts: int | None, *, age_seconds: float, interval_seconds: float
) -> Evidence:
    """Return the enforced power limit as evidence; `watts` is None if unknown."""
    return Evidence(
        what="enforced power limit",
        value=None if watts is None else float(watts),
        unit="W",
        age_seconds=age_seconds,
        interval_seconds=interval_seconds,
        source=f"gpu {gpu}",
    )


def describe_effect(before: ThermalDecision, after: ThermalDecision | None) -> str:
    """Format draw and temperatures before and after, with a dash for unknown values."""
    rows = zip(
        ("draw", "core", "margin"),
        _figures(before.sample),
        _figures(None if after is None else after.sample),
        ("W", "C", "C"),
        strict=True,
    )
    return ", ".join(
        f"{name} {_format(old)} -> {_format(new)} {unit}" for name, old, new, unit in rows
    )


def _figures(sample: ThermalSample | None) -> tuple[float | None, float | None, float | None]:
    if sample is None:
        return None, None, None
    return sample.draw_watts, sample.core_celsius, sample.margin_celsius


def _format(value: float | None) -> str:
    return "-" if value is None else f"{value:.0f}"

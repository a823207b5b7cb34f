"""Node conditions: overheating, power capping, and controllers that would act but only observe.

`esnode status` and `esnode control status` print this list, and its flags are gossiped for
`esnode cluster status`, so the three views agree.
"""

from collections.abc import Iterable, Iterator, Mapping

from cluster.base.structs import dataclass
from esnode.control.cooling.policy import ThermalDecision
from esnode.control.guardrails.rules import GAP_SECONDS, Guardrails
from esnode.control.guardrails.types import Mode
from esnode.federation.condition_flags import (
    OBSERVE,
    OVERHEATING,
    RATE_LIMITED,
    THERMAL_SLOWDOWN,
    controller_advice,
)
from esnode.readings.snapshot import Snapshot
from esnode.readings.thermal_severity import ThermalLevel, worst_of
from esnode.runtime.documents import Document

GPU_EXCLUDED = "gpu_excluded"
POWER_CAPPED = "power_capped"

_WOULD_ACT = ("would", "settling", "cooldown", "budget")
"""Verdicts on a proposal that only the controller's mode, or a timer, holds back."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeCondition:
    """One condition. Severity `warning` makes the node degraded; `info` does not."""

    flag: str
    severity: str
    text: str

    def describe(self) -> Document:
        """The condition as JSON."""
        return {"flag": self.flag, "severity": self.severity, "text": self.text}


def gpu_conditions(
    snapshot: Snapshot, cares: Iterable[ThermalDecision], excluded: Mapping[str, str]
) -> Iterator[NodeCondition]:
    """Conditions of the GPUs. `excluded` maps GPUs that get no new jobs to the reason."""
    names = {gpu.uuid: gpu.uuid if gpu.index is None else str(gpu.index) for gpu in snapshot.gpus}
    for care in cares:
        look = care.look
        if look is None or care.level < ThermalLevel.HOT or care.gpu not in names:
            continue
        # The level outlasts the heat by two minutes, so check the latest reading too.
        worst = worst_of(look.warmths)
        if not look.is_slowed_by_heat and (worst is None or worst.level is ThermalLevel.OK):
            continue
        readings = [] if worst is None else [worst.line]
        if worst is not None and worst.sensor == "margin" and look.core_celsius is not None:
            readings.insert(0, f"{look.core_celsius:g} C")
        if look.is_slowed_by_heat:
            readings.append("thermal slowdown active")
        tense = "was overheating when last read" if care.word == "unknown" else "is overheating"
        yield NodeCondition(
            flag=THERMAL_SLOWDOWN if look.is_slowed_by_heat else OVERHEATING,
            severity="warning",
            text=f"GPU {names[care.gpu]} {tense}: {', '.join(readings)}",
        )
    for uuid, reason in excluded.items():
        text = f"GPU {names.get(uuid, uuid)} gets no new jobs: {reason}"
        yield NodeCondition(flag=GPU_EXCLUDED, severity="info", text=text)
    capped = [
        names[gpu.uuid]
        for gpu in snapshot.gpus
        if gpu.reading is not None and "sw_power_cap" in (gpu.reading.throttle_reasons or ())
    ]
    if capped:
        text = f"Power-capped as intended: GPU {', '.join(capped)}"
        yield NodeCondition(flag=POWER_CAPPED, severity="info", text=text)


def controller_conditions(
    rules: Guardrails, now: float, *, is_budget_observed: bool = False
) -> Iterator[NodeCondition]:
    """Controllers that recently proposed an action and are in observe mode."""
    controllers = {
        standing.proposal.feature
        for standing in rules.standing(now, age_seconds=GAP_SECONDS)
        if standing.word in _WOULD_ACT and rules.mode(standing.proposal.feature) is Mode.OBSERVE
    }
    flags = [f"{OBSERVE}:power"] if is_budget_observed else []
    for name in sorted(controllers):
        cause = RATE_LIMITED if rules.configured_mode(name) is Mode.ENFORCE else OBSERVE
        flags.append(f"{cause}:{name}")
    for flag in flags:
        yield NodeCondition(flag=flag, severity="info", text=controller_advice(flag))

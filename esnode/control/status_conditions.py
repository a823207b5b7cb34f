"""Derives node conditions from telemetry and the guardrails, for `esnode.control.conditions`.

A *condition* is a named, ongoing state of the node that status pages and alerts show. The
*guardrails* approve the actions of the automatic controllers. A controller in *observe* mode only
reports what it would do.
"""

from collections.abc import Iterable, Iterator, Mapping

from cluster.base.structs import replace
from cluster.status.conditions import Condition, ConditionKind
from esnode.control.cooling.ignored_heat import heat_signs
from esnode.control.cooling.policy import ThermalDecision
from esnode.control.guardrails.rules import EVERYTHING, GAP_SECONDS, Guardrails
from esnode.control.guardrails.types import Mode
from esnode.control.hardware_conditions import hardware_conditions
from esnode.federation.status.condition_flags import OBSERVE, RATE_LIMITED, condition_of_flag
from esnode.model.readings.clock_causes import is_power_throttled
from esnode.model.readings.ignoring.entries import SOURCE_KINDS, entry_of
from esnode.model.readings.snapshot import Snapshot
from esnode.model.readings.thermal_severity import ThermalLevel, worst_of

GPU_EXCLUDED = ConditionKind.GPU_EXCLUDED.value
POWER_CAPPED = ConditionKind.POWER_CAPPED.value

_WOULD_ACT = ("would", "settling", "cooldown", "budget")
"""Verdicts on a proposal that only the controller's mode, or a timer, holds back."""


def gpu_names(snapshot: Snapshot) -> dict[str, str]:
    """Return each GPU's index, or else its UUID, by UUID."""
    return {gpu.uuid: gpu.uuid if gpu.index is None else str(gpu.index) for gpu in snapshot.gpus}


def telemetry_conditions(snapshot: Snapshot) -> Iterator[Condition]:
    """Degraded devices and failing collectors."""
    for flag in (*snapshot.health.flags, *snapshot.health.ignored_flags):
        yield Condition.of(flag.kind, flag.detail, flag.subject)
    yield from hardware_conditions(snapshot)
    yield from _source_conditions(snapshot)
    if snapshot.power.is_envelope_exceeded:
        yield Condition.of(ConditionKind.OVER_ENVELOPE)


def _source_conditions(snapshot: Snapshot) -> Iterator[Condition]:
    """Yield one condition for each collector that has failed or stalled.

    The message names a target, and quotes an error, only for GPUs. Other targets and their errors
    may hold secrets.
    """
    ignored = snapshot.ignored
    names = gpu_names(snapshot)
    failing: dict[tuple[str, str], list[str]] = {}
    lost_gpus = {
        fault.gpu
        for fault in snapshot.faults
        if fault.is_lost and not ignored.covers(ConditionKind.GPU_FAULT, fault.gpu)
    }
    for source in snapshot.sources:
        if source.state == "failed" and source.target in lost_gpus:
            continue  # the GPU's own fault names the cause and the remedy
        if (kind := SOURCE_KINDS.get(source.state)) is None:
            continue
        if ignored.covers_source(source) and not ignored.covers(kind, source.collector):
            # The operator has named this target, so its name is no secret.
            name = f"GPU {names[source.target]}" if source.target in names else source.target
            yield Condition.of(kind, f"Reading {name} has {source.state}", source.target)
        else:
            failing.setdefault((source.collector, source.state), []).append(source.target)
    reasons = {
        source.target: source.reason for source in snapshot.sources if source.collector == "gpu"
    }
    for (collector, state), targets in failing.items():
        message = f"The {collector} collector has {state}"
        gpus = [target for target in targets if target in names]
        # A hung GPU also stalls the collector's discovery, which has no target.
        if gpus == targets or (gpus and state == "stalled"):
            message += f" for GPU {', '.join(sorted(names[uuid] for uuid in gpus))}"
            if (collector, state) == ("gpu", "failed") and reasons[gpus[0]]:
                message += ": " + reasons[gpus[0]].removeprefix(f"{gpus[0]}: ")
        elif all(targets):
            message += f" for {len(targets)} of its targets"
        kind = SOURCE_KINDS[state]
        entries = tuple(entry_of(kind, uuid) for uuid in gpus) if gpus == targets else ()
        yield replace(Condition.of(kind, message, collector), ignore_entries=entries)


def gpu_conditions(
    snapshot: Snapshot, decisions: Iterable[ThermalDecision], excluded: Mapping[str, str]
) -> Iterator[Condition]:
    """Conditions of the GPUs. `excluded` maps GPUs that get no new jobs to the reason."""
    names = gpu_names(snapshot)
    for decision in decisions:
        sample = decision.sample
        if sample is None or decision.level < ThermalLevel.HOT or decision.gpu not in names:
            continue
        # The level outlasts the heat by two minutes, so check the latest reading too.
        worst = worst_of(sample.temperatures)
        if not sample.is_slowed_by_heat and (worst is None or worst.level is ThermalLevel.OK):
            continue
        readings = [] if worst is None else [worst.line]
        # A margin is only the distance to a limit, so show the temperature itself too.
        if worst is not None and worst.sensor == "margin" and sample.core_celsius is not None:
            readings.insert(0, f"{sample.core_celsius:g} C")
        if sample.is_slowed_by_heat:
            readings.append("thermal slowdown active")
        tense = (
            "was overheating when last read"
            if decision.state_name == "unknown"
            else "is overheating"
        )
        text = f"GPU {names[decision.gpu]} {tense}: {', '.join(readings)}"
        signs = heat_signs(sample)
        if not signs and decision.is_ignored:
            continue  # only warm, after heat that was ignored
        # A slowdown's condition also stands for a high temperature, unless it is ignored.
        for kind in signs or [ConditionKind.OVERHEATING]:
            entries = tuple(entry_of(sign, decision.gpu) for sign in signs)
            yield replace(Condition.of(kind, text, decision.gpu), ignore_entries=entries)
            if not snapshot.ignored.covers(kind, decision.gpu):
                break

    for uuid, reason in excluded.items():
        text = f"GPU {names.get(uuid, uuid)} gets no new jobs: {reason}"
        yield Condition.of(GPU_EXCLUDED, text, uuid)

    capped = [
        names[gpu.uuid]
        for gpu in snapshot.gpus
        if gpu.reading is not None and is_power_throttled(gpu.reading)
    ]
    if capped:
        text = f"Power-capped as intended: GPU {', '.join(capped)}"
        yield Condition.of(POWER_CAPPED, text)


def controller_conditions(
    rules: Guardrails, now: float, *, is_budget_observed: bool = False
) -> Iterator[Condition]:
    """Controllers that recently proposed an action and are in observe mode."""
    controllers = {
        verdict.proposal.feature
        for verdict in rules.recent_verdicts(now, age_seconds=GAP_SECONDS)
        if verdict.word in _WOULD_ACT and rules.mode(verdict.proposal.feature) is Mode.OBSERVE
    }
    flags = [f"{OBSERVE}:power"] if is_budget_observed else []
    for name in sorted(controllers):
        cause = RATE_LIMITED if rules.configured_mode(name) is Mode.ENFORCE else OBSERVE
        flags.append(f"{cause}:{name}")
    yield from map(condition_of_flag, flags)
    if paused := sorted(rules.state.pauses):
        which = "" if EVERYTHING in paused else f": {', '.join(paused)}"
        users = sorted({pause.by for pause in rules.state.pauses.values() if pause.by})
        by = f" (by {', '.join(users)})" if users else ""
        yield Condition.of(ConditionKind.CONTROL_PAUSED, f"Automatic actions are paused{which}{by}")

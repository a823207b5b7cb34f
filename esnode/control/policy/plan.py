"""Previews a profile on this node: changed policies, current verdicts and likely surprises."""

from collections.abc import Iterator, Sequence

from esnode.control.policy.engine import PolicyEngine
from esnode.control.policy.facts import GpuFacts
from esnode.control.policy.job_actions import KILL_DISABLED
from esnode.control.policy.model import (
    Alert,
    KillProcess,
    Migrate,
    OptimizePower,
    Profile,
    Rule,
    ThrottlePower,
)
from esnode.control.policy.store import Source
from esnode.control.policy.throughput import NO_SIGNAL
from esnode.jobs.inventory.pace_tracker import work_total
from esnode.model.documents.policies import PolicyPlan, PolicyVerdict, ProfileDifference
from esnode.model.routes.control import PLAN_POLICY


def plan_document(engine: PolicyEngine, profile: Profile, source: Source) -> PolicyPlan:
    """Describe what applying the profile from this source would do. Changes nothing."""
    _, _, facts = engine.survey()
    gpus = list(facts.values())
    selected = [gpu for gpu in gpus if not gpu.mismatch(profile)]
    revision, current = engine.store.in_force.get(profile.name, (None, None))
    warnings = list(profile.warnings)
    if not selected:
        reason = gpus[0].mismatch(profile) if gpus else "no GPU was found"
        warnings.append(f"the selectors match no GPU on this node: {reason}")
    if revision is not None and revision.source is not source:
        # Of two sources, the later one in `Source` wins.
        winner = max(revision.source, source, key=list(Source).index)
        warnings.append(
            f"a {revision.source} profile has the same name; the {winner} one wins on this node"
        )
    for rule in profile.rules:
        warnings += (f"{rule.name}: {line}" for line in _warnings(engine, rule, selected))
    return {
        "schema": PLAN_POLICY.schema,
        "name": profile.name,
        "mode": engine.mode,
        "blocked": engine.authorizer.blocked,
        "dampening_seconds": engine.deps.config.dampening_interval,
        "gpu_count": len(gpus),
        "selected_count": len(selected),
        "changes": list(_changes(current, profile)),
        "rules": [_verdict(rule, gpu) for rule in profile.rules for gpu in selected],
        "warnings": list(dict.fromkeys(warnings)),
    }


def _changes(current: Profile | None, profile: Profile) -> Iterator[ProfileDifference]:
    """Yield the selectors and the rules that are added, removed or changed."""
    old = {rule.name: rule for rule in current.rules} if current else {}
    new = {rule.name: rule for rule in profile.rules}
    if current and _selectors(current) != _selectors(profile):
        yield {"name": "selectors", "before": _selectors(current), "after": _selectors(profile)}
    for name in new | old:
        if old.get(name) != new.get(name):
            yield {"name": name, "before": _text(old.get(name)), "after": _text(new.get(name))}


def _selectors(profile: Profile) -> str:
    pairs = sorted((*profile.match_tags.items(), *profile.match_labels.items()))
    return ", ".join(f"{key}={value}" for key, value in pairs) or "all GPUs"


def _text(rule: Rule | None) -> str | None:
    return None if rule is None else f"{rule.condition_text} -> {rule.action} [{rule.severity}]"


def _verdict(rule: Rule, gpu: GpuFacts) -> PolicyVerdict:
    """Return what a rule would do on a GPU with the present reading, ignoring its duration."""
    value = gpu.value_for(rule)
    action = rule.action
    condition = rule.condition
    if condition is None:
        verdict = "applies"
    elif value is None:
        verdict = "unknown"
    else:
        verdict = "violated" if condition.is_met(value) else "ok"

    # Make the action's text concrete: the new limit, or the workloads that would be affected.
    intended = str(action)
    limit = None if gpu.reading is None else gpu.reading.power_limit_enforced_watts
    if isinstance(action, ThrottlePower) and limit is not None:
        watts = action.next_watts(round(limit), gpu.minimum_watts)
        intended = f"limit power to {watts} W (now {limit:.0f} W)"
    elif isinstance(action, KillProcess | Migrate | OptimizePower):
        intended += f": {', '.join(workload.name for workload in gpu.workloads) or 'no workload'}"
    return {
        "policy": rule.name,
        "condition": rule.condition_text,
        "gpu": gpu.uuid,
        "index": gpu.index,
        "value": value,
        "verdict": verdict,
        "action": intended if verdict in ("applies", "violated") else None,
    }


def _warnings(engine: PolicyEngine, rule: Rule, gpus: Sequence[GpuFacts]) -> Iterator[str]:
    """Yield what may surprise the user about a rule on these GPUs. Warnings can repeat."""
    action = rule.action
    if rule.condition and gpus and all(gpu.value_for(rule) is None for gpu in gpus):
        yield f"{rule.condition.target} is unknown on this node, so the policy cannot fire now"
    if isinstance(action, KillProcess):
        is_allowed = engine.deps.config.policy_allow_kill
        yield "kill_process really terminates processes" if is_allowed else KILL_DISABLED
    if isinstance(action, Alert) and not engine.enforcer.receivers:
        yield "alerts reach only events and the log; set alertmanager_url or alert_webhook_url"
    for gpu in gpus:
        sets_power = isinstance(action, ThrottlePower | OptimizePower)
        if sets_power and (reason := engine.limits.power.gpu_error(gpu.uuid)):
            yield f"cannot set power limits: {reason}"
        if isinstance(action, ThrottlePower):
            yield from _range_warnings(action.floor_watts, gpu)
        for workload in gpu.workloads:
            spec = workload.job and workload.job.spec
            # `optimize_power` measures throughput from training steps or from a scraped counter.
            has_steps = workload.pace or (spec and spec.is_instrumented)
            has_signal = has_steps or work_total(workload.app) is not None
            if isinstance(action, OptimizePower) and not has_signal:
                yield f"{workload.name} has {NO_SIGNAL}"
            if isinstance(action, Migrate) and workload.job is None:
                yield f"{workload.name} is not an esnode job and will not be migrated"


def _range_warnings(watts: int, gpu: GpuFacts) -> Iterator[str]:
    highest = None if gpu.reading is None else gpu.reading.power_limit_max_watts
    if 0 < watts < gpu.minimum_watts:
        yield f"{watts} W is below the GPU's lowest limit; {gpu.minimum_watts} W is used instead"
    elif highest and watts >= highest:
        yield f"{watts} W has no effect: the GPU's highest limit is {highest:.0f} W"

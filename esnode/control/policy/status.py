"""The status and history documents, and the metric values, of the policy engine."""

from collections import Counter
from collections.abc import Iterator

from cluster.status.conditions import Condition, ConditionKind, Severity
from esnode.base.times import utc_text
from esnode.control.policy.bindings import Binding
from esnode.control.policy.engine import PolicyEngine
from esnode.control.policy.model import Alert, OptimizePower
from esnode.control.policy.store import Revision
from esnode.control.policy.trigger import RuleState
from esnode.model.documents.policies import (
    PolicyHistory,
    PolicyRuleState,
    PolicyStatus,
    ProfileRevision,
)
from esnode.model.routes.control import POLICY_HISTORY, POLICY_STATUS
from esnode.telemetry.metrics.model import PolicyStats


def status_document(engine: PolicyEngine) -> PolicyStatus:
    """Describe the profiles, each rule on each selected GPU, and the limits held."""
    _, _, gpus = engine.survey()
    limits = engine.limits
    return {
        "schema": POLICY_STATUS.schema,
        "mode": engine.mode,
        "blocked": engine.authorizer.blocked,
        "errors": engine.errors,
        "profiles": [
            {**describe_revision(revision), "version": profile.version}
            for _, (revision, profile) in sorted(engine.store.in_force.items())
        ],
        "rules": [_rule(engine, binding) for binding in engine.enforcer.table.bindings.values()],
        "limits": [
            {
                "gpu": uuid,
                "index": gpu.index,
                "power_watts": limits.power.watts(uuid),
                "clock_megahertz": limits.megahertz.get(uuid),
                "enforced_watts": limits.power.in_force_watts(uuid),
                "limited_by": limits.power.limited_by(uuid),
            }
            for uuid, gpu in gpus.items()
            if limits.power.watts(uuid) or uuid in limits.megahertz
        ],
    }


def history_document(engine: PolicyEngine) -> PolicyHistory:
    """List the stored revisions with their text; those of one source are oldest first."""
    in_force = [revision for revision, _ in engine.store.in_force.values()]
    return {
        "schema": POLICY_HISTORY.schema,
        "revisions": [
            {
                **describe_revision(revision),
                "by": revision.by,
                "text": revision.text,
                "is_in_force": revision in in_force,
            }
            for revision in engine.store.revisions
        ],
    }


def describe_revision(revision: Revision) -> ProfileRevision:
    """Return the public fields of a revision."""
    return {
        "name": revision.name,
        "source": revision.source,
        "revision": revision.number,
        "digest": revision.digest,
        "at": utc_text(revision.at_unix_seconds),
    }


def policy_stats(engine: PolicyEngine) -> PolicyStats:
    """Return the metric values. Dashboards of esnode-core match a second ``GPU-`` prefix."""
    enforcer = engine.enforcer
    states = Counter(
        (binding.rule.profile, binding.rule.name, binding.trigger.state)
        for binding in enforcer.table.bindings.values()
    )
    deliveries = sum((receiver.results for receiver in enforcer.receivers), Counter[str]())
    saved = engine.optimizer.node_saved_joules
    # Each metric is a tuple of (label values, value) pairs.
    return PolicyStats(
        violations_total=tuple(
            ((policy, f"GPU-{gpu}", "violation"), count)
            for (policy, gpu), count in enforcer.violations.items()
        ),
        enforced_total=tuple(
            ((policy, f"GPU-{gpu}", "success" if is_done else "failure"), count)
            for (policy, gpu, is_done), count in engine.authorizer.results.items()
        ),
        gpus=tuple(
            ((profile.name, rule.name, state.value), states[profile.name, rule.name, state])
            for _, profile in engine.store.in_force.values()
            for rule in profile.rules
            for state in RuleState
        ),
        notifications_total=tuple(((result,), count) for result, count in deliveries.items()),
        errors=(((), len(engine.errors)),),
        saved_joules=() if saved is None else (((), saved),),
    )


def firing_conditions(engine: PolicyEngine) -> Iterator[Condition]:
    """Yield each firing policy. Only an alert has its policy's severity: a cap is intended."""
    firing: dict[str, list[Binding]] = {}
    for binding in engine.enforcer.table.bindings.values():
        if binding.trigger.is_active and binding.rule.condition is not None:
            firing.setdefault(binding.rule.id, []).append(binding)
    for name, bindings in firing.items():
        rule = bindings[0].rule
        gpus = ", ".join(map(_gpu_name, bindings))
        text = f"{rule.condition_text} -> {rule.action}"
        yield Condition(
            kind=ConditionKind.POLICY_FIRING.value,
            severity=Severity(rule.severity) if isinstance(rule.action, Alert) else Severity.INFO,
            subject=name,
            message=f"Policy {name} is firing on GPU {gpus}: {text}",
        )


def _gpu_name(binding: Binding) -> str:
    _, _, uuid = binding.key
    return uuid if binding.gpu is None else str(binding.gpu.index)


def _rule(engine: PolicyEngine, binding: Binding) -> PolicyRuleState:
    """Return the status row of one rule on one GPU."""
    rule = binding.rule
    gpu = binding.gpu
    trigger = binding.trigger
    _, _, uuid = binding.key
    detail = binding.detail

    # A flapping rule says how long its state is held, and an optimizer rule how its search stands.
    if trigger.state is RuleState.FLAPPING:
        left = max(0.0, trigger.held_until - engine.deps.executor.now)
        held = f"held {'active' if trigger.is_active else 'inactive'} for another {left:.0f} s"
        detail = f"{held}; {detail}" if detail else held
    elif isinstance(rule.action, OptimizePower) and trigger.is_active:
        tuned = (item.detail for item in engine.optimizer.sessions.values() if uuid in item.gpus)
        is_idle = gpu is None or not gpu.workloads
        detail = next(tuned, "no workload" if is_idle else "not active on all of the job's GPUs")
    return {
        "profile": rule.profile,
        "policy": rule.name,
        "severity": rule.severity,
        "condition": rule.condition_text,
        "action": str(rule.action),
        "is_alert": isinstance(rule.action, Alert),
        "gpu": uuid,
        "index": None if gpu is None else gpu.index,
        "value": None if gpu is None else gpu.value_for(rule),
        "state": trigger.state,
        "detail": detail,
    }

"""Metrics of efficiency profiles."""

from functools import partial

from esnode.telemetry.metrics.model import MetricsView, PolicyStats, families


def _stats(view: MetricsView) -> PolicyStats:
    if view.control is None or view.control.policy is None:
        return PolicyStats()
    return view.control.policy


_family = partial(families, "control")

POLICY = (
    *_family(("policy", "target", "severity"), ("policy_violations_total", "counter", "Evaluations that met a policy's condition. As in esnode-core, target is GPU- followed by the UUID, and severity is always violation.", lambda view: _stats(view).violations_total)),
    *_family(("policy", "target", "action"), ("policy_enforced_total", "counter", "Policy actions; action is success or failure.", lambda view: _stats(view).enforced_total)),
    *_family(("profile", "policy", "state"), ("policy_gpus", "gauge", "Selected GPUs by the policy's state: ok, pending, firing, flapping or unknown.", lambda view: _stats(view).gpus)),
    *_family(("result",), ("policy_notifications_total", "counter", "Alert notifications that were delivered or dropped.", lambda view: _stats(view).notifications_total)),
    *_family(
        (),
        ("policy_errors", "gauge", "Current errors listed by esnode policy status, such as an invalid profile.", lambda view: _stats(view).errors),
        ("policy_saved_joules", "gauge", "Estimated energy that optimize_power saved since the agent started, net of probing.", lambda view: _stats(view).saved_joules),
    ),
)  # fmt: skip

"""Interprets pods and nodes. No I/O."""

from collections import Counter
from collections.abc import Iterable
from datetime import datetime

from esnode.kubernetes.client import Object
from esnode.kubernetes.pods import GPU_RESOURCES
from esnode.schedulers.model import SchedulerJob

OPT_IN = "esnode.io/migrate"
DRAIN_TAINT = "esnode.io/drain"
MIGRATION_TAINT = "esnode.io/migrating"
HEADROOM = "esnode.io/power-headroom"
"""The key of both a label and a PreferNoSchedule taint."""
_GANG_KEYS = (
    "esnode.io/gang",
    "scheduling.k8s.io/group-name",
    "scheduling.x-k8s.io/pod-group",
    "kueue.x-k8s.io/pod-group-name",
    "leaderworkerset.sigs.k8s.io/group-key",
    "jobset.sigs.k8s.io/jobset-name",
    "training.kubeflow.org/job-name",
)


def job_of(pod: Object) -> SchedulerJob:
    """Describe a pod."""
    metadata, status = pod["metadata"], pod.get("status", {})
    namespace, name, labels = metadata["namespace"], metadata["name"], metadata.get("labels", {})
    marks = labels | metadata.get("annotations", {})
    classes = {"priorityclass": pod["spec"].get("priorityClassName"), "namespace": namespace}
    started = status.get("startTime") or metadata["creationTimestamp"]
    return SchedulerJob(
        id=f"{namespace}/{name}",
        attempt=metadata["uid"],
        cgroup_id=metadata["uid"],
        name=name,
        user=namespace,
        state="stopping" if is_terminating(pod) else status.get("phase", "unknown").lower(),
        started_unix_seconds=datetime.fromisoformat(started).timestamp(),
        classes=tuple(f"{kind}:{value}" for kind, value in classes.items() if value),
        labels=labels | {"namespace": namespace, "pod": name},
        gang=next((f"{namespace}/{marks[key]}" for key in _GANG_KEYS if marks.get(key)), ""),
        gpu_count=gpu_requests([pod]).total() or None,
        opt_in=marks[OPT_IN].lower() == "true" if OPT_IN in marks else None,
        obstacle=_obstacle_of(pod),
    )


def controller_of(pod: Object) -> Object:
    """Return the reference to the pod's controller; empty for a bare pod."""
    owners = pod["metadata"].get("ownerReferences", ())
    return next((owner for owner in owners if owner.get("controller")), {})


def _obstacle_of(pod: Object) -> str:
    kind = controller_of(pod).get("kind")
    is_mirror = "kubernetes.io/config.mirror" in pod["metadata"].get("annotations", {})
    taints = [{"key": key, "effect": "NoSchedule"} for key in (DRAIN_TAINT, MIGRATION_TAINT)]
    may_return = any(_tolerates(pod, taint) for taint in taints)
    obstacles = {
        "a static pod cannot move": is_mirror or kind == "Node",
        "a bare pod has no controller to replace it": kind is None,
        "a DaemonSet pod cannot move": kind == "DaemonSet",
        "the pod is already terminating": is_terminating(pod),
        "the pod tolerates esnode's taints, so its replacement could return here": may_return,
    }
    return next((text for text, applies in obstacles.items() if applies), "")


def survives_eviction(job: Object) -> bool:
    """Whether a Job replaces an evicted pod. By default, an eviction counts as a failure."""
    spec = job["spec"]
    for rule in spec.get("podFailurePolicy", {}).get("rules", ()):
        conditions = [condition["type"] for condition in rule.get("onPodConditions") or ()]
        if "DisruptionTarget" in conditions and rule["action"] != "Count":
            return bool(rule["action"] == "Ignore")
    limit = spec.get("backoffLimitPerIndex", spec["backoffLimit"])
    return bool(job.get("status", {}).get("failed", 0) < limit)


def is_terminating(pod: Object) -> bool:
    """Whether the pod has been deleted or evicted."""
    return "deletionTimestamp" in pod["metadata"]


def has_ended(pod: Object) -> bool:
    """Whether all containers have exited for good."""
    return pod.get("status", {}).get("phase") in ("Succeeded", "Failed")


def gpu_requests(pods: Iterable[Object]) -> Counter[str]:
    """Sum the GPUs that pods hold, by resource name."""
    total: Counter[str] = Counter()
    for pod in pods:
        for container in () if has_ended(pod) else pod["spec"]["containers"]:
            total += _gpu_counts(container.get("resources", {}).get("limits", {}))
    return total


def gpu_capacity(node: Object) -> Counter[str]:
    """Return a node's allocatable GPUs, by resource name."""
    return _gpu_counts(node["status"].get("allocatable", {}))


def _gpu_counts(resources: Object) -> Counter[str]:
    return Counter(
        {
            name: int(quantity)
            for name, quantity in resources.items()
            if name.startswith(GPU_RESOURCES) and quantity.isdigit()
        }
    )


def taints_of(node: Object) -> dict[str, str]:
    """Return the value of each taint by key."""
    return {taint["key"]: taint.get("value", "") for taint in node["spec"].get("taints", ())}


def has_condition(node: Object, kind: str) -> bool:
    """Whether a condition of the node is true."""
    conditions = node["status"].get("conditions", ())
    return any(
        (condition["type"], condition["status"]) == (kind, "True") for condition in conditions
    )


def admits(node: Object, pod: Object) -> bool:
    """Whether a node is ready, large enough, and has no taint that keeps the pod away."""
    taints = [
        taint for taint in node["spec"].get("taints", ()) if taint["effect"] != "PreferNoSchedule"
    ]
    return (
        has_condition(node, "Ready")
        and not node["spec"].get("unschedulable")
        and gpu_requests([pod]) <= gpu_capacity(node)
        and all(_tolerates(pod, taint) for taint in taints)
    )


def _tolerates(pod: Object, taint: Object) -> bool:
    return any(
        toleration.get("key") in (None, taint["key"])
        and toleration.get("effect") in (None, taint["effect"])
        and (
            toleration.get("operator") == "Exists" or toleration.get("value") == taint.get("value")
        )
        for toleration in pod["spec"].get("tolerations", ())
    )

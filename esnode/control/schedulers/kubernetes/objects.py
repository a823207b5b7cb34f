"""Interprets pods and nodes. No I/O.

A *gang* is a group of pods that work in lockstep, such as those of one distributed training. An
*obstacle* is a reason why a pod cannot migrate. esnode migrates a pod by evicting it, so that its
controller creates a replacement on another node.
"""

from collections import Counter
from collections.abc import Iterable
from datetime import datetime

from esnode.control.schedulers.kubernetes.client import Object
from esnode.control.schedulers.model import parse_power_limit, parse_power_reserve
from esnode.drivers.pod_resources import GPU_RESOURCE
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob

OPT_IN = "esnode.io/migrate"
POWER_LIMIT = "esnode.io/gpu-power-limit"
_POWER_RESERVE = "esnode.io/gpu-power-reserve"
EXIT_CODE = "esnode.io/eviction-exit-code"
"""Declares the code with which a run-to-completion pod exits after SIGTERM."""
# The exit codes after SIGTERM and SIGKILL.
_TERMINATED = 143
_KILLED = 137
DRAIN_TAINT = "esnode.io/drain"
MIGRATION_TAINT = "esnode.io/migrating"
HEADROOM = "esnode.io/power-headroom"
"""The key of both a label and a PreferNoSchedule taint."""
_GANG = "esnode.io/gang"
COMPLETION_INDEX = "batch.kubernetes.io/job-completion-index"
_RAY_CLUSTER = "ray.io/cluster"
_ROLE_KEYS = ("jobset.sigs.k8s.io/replicatedjob-name", "volcano.sh/task-spec")
_GANG_KEYS = (
    "scheduling.k8s.io/group-name",
    "scheduling.x-k8s.io/pod-group",
    "pod-group-name",
    "kueue.x-k8s.io/pod-group-name",
    "leaderworkerset.sigs.k8s.io/group-key",
    "jobset.sigs.k8s.io/jobset-name",
    "training.kubeflow.org/job-name",
)
"""The labels and annotations by which batch schedulers and operators name a group of pods."""


def job_of(pod: Object) -> SchedulerJob:
    """Describe a pod."""
    metadata = pod["metadata"]
    status = pod.get("status", {})
    namespace = metadata["namespace"]
    name = metadata["name"]
    labels = metadata.get("labels", {})
    tags = labels | metadata.get("annotations", {})
    classes = {"priorityclass": pod["spec"].get("priorityClassName"), "namespace": namespace}
    started = status.get("startTime") or metadata["creationTimestamp"]
    watts, limit_error = parse_power_limit(tags.get(POWER_LIMIT), POWER_LIMIT)
    reserve, reserve_error = parse_power_reserve(tags.get(_POWER_RESERVE), _POWER_RESERVE)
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
        gang=_gang_of(pod, tags),
        gpu_count=gpu_requests([pod]).total() or None,
        opt_in=tags[OPT_IN].lower() == "true" if OPT_IN in tags else None,
        obstacle=_obstacle_of(pod),
        power_limit_watts=watts,
        power_limit_error=limit_error,
        power_reserve=reserve,
        power_reserve_error=reserve_error,
    )


def _gang_of(pod: Object, tags: Object) -> str:
    """Return the name of the pod's *gang*, the pods that wait for each other; empty without one.

    In order of precedence, the name comes from the tag `_GANG`, from a batch scheduler's tags, or
    from the indexed Job that owns the pod. Different roles of one workload are different gangs.

    Volcano also groups a Deployment's independent replicas, under the name of their owner. Such a
    group is ignored, and so is the group of one pod that some versions of KAI make for a Job's pod.
    """
    owner = controller_of(pod)
    namespace = pod["metadata"]["namespace"]
    if declared := tags.get(_GANG):
        return f"{namespace}/{declared}"
    if _RAY_CLUSTER in tags:
        return ""
    is_replica = owner.get("kind") == "ReplicaSet" and (
        tags.get("scheduling.volcano.sh/group-min-member", "1") == "1"
    )
    ignored = ("", f"podgroup-{owner['uid']}") if is_replica else ("",)
    is_indexed = owner.get("kind") == "Job" and COMPLETION_INDEX in tags
    if is_indexed:
        ignored = ("", f"pg-{pod['metadata']['name']}-{owner.get('uid')}")
    names = (tags[key] for key in _GANG_KEYS if tags.get(key, "") not in ignored)
    name = next(names, owner["name"] if is_indexed else "")
    roles = (tags[key] for key in _ROLE_KEYS if tags.get(key))
    return "/".join((namespace, name, *roles)) if name else ""


def runs_to_completion(pod: Object) -> bool:
    """Whether exit code 0 tells the pod's controller that the work is finished."""
    return bool(pod["spec"].get("restartPolicy", "Always") != "Always")


def eviction_exit_codes(pod: Object) -> tuple[int, ...]:
    """Return the declared exit code and that of SIGKILL; empty without a valid declaration."""
    metadata = pod["metadata"]
    text = (metadata.get("labels", {}) | metadata.get("annotations", {})).get(EXIT_CODE, "")
    is_valid = text.isascii() and text.isdecimal() and len(text) <= 3 and 0 < int(text) < 256
    return (int(text), _KILLED) if is_valid else ()


def controller_of(pod: Object) -> Object:
    """Return the reference to the pod's controller; empty for a bare pod."""
    owners = pod["metadata"].get("ownerReferences", ())
    return next((owner for owner in owners if owner.get("controller")), {})


def _obstacle_of(pod: Object) -> str:
    """Return why the pod cannot migrate; empty if it can."""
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
        "the pod has resource claims (DRA), and free devices elsewhere cannot be checked": (
            pod["spec"].get("resourceClaims")
            or pod.get("status", {}).get("extendedResourceClaimStatus")
        ),
        "if the pod exits with 0 when evicted, its controller counts the work as finished; exit "
        f"with another code on SIGTERM, and declare it in the annotation {EXIT_CODE}": (
            runs_to_completion(pod) and not eviction_exit_codes(pod)
        ),
    }
    return next((text for text, applies in obstacles.items() if applies), "")


def survives_eviction(job: Object, exit_codes: Iterable[int] = (_TERMINATED, _KILLED)) -> bool:
    """Whether a Job replaces a pod that is evicted and exits with any of these codes."""
    spec = job["spec"]
    rules = spec.get("podFailurePolicy", {}).get("rules", ())
    limit = spec.get("backoffLimitPerIndex", spec["backoffLimit"])
    has_retries_left = job.get("status", {}).get("failed", 0) < limit
    harmless_actions = {"Ignore", "Count"} if has_retries_left else {"Ignore"}
    for code in exit_codes:
        action = next((rule["action"] for rule in rules if _matches(rule, code)), "Count")
        if action not in harmless_actions:
            return False
    return True


def _matches(rule: Object, exit_code: int) -> bool:
    """Whether a rule of a pod failure policy applies to an evicted pod. The first match decides."""
    if codes := rule.get("onExitCodes"):
        if codes.get("containerName") and rule["action"] == "Ignore":
            return False  # the declared code may be another container's
        return bool((exit_code in codes["values"]) == (codes["operator"] == "In"))
    return any(
        (condition["type"], condition.get("status", "True")) == ("DisruptionTarget", "True")
        for condition in rule.get("onPodConditions") or ()
    )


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
        if has_ended(pod):
            continue
        for container in pod["spec"]["containers"]:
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
            if GPU_RESOURCE.fullmatch(name) and quantity.isdigit()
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

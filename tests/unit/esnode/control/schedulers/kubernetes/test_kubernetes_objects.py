"""Tests what esnode reads from a pod's spec.

That is its GPUs, the synchronous training job that it belongs to, and any reason why it cannot be
evicted.
"""

import pytest

from esnode.control.schedulers.kubernetes.objects import job_of, survives_eviction
from esnode.control.schedulers.kubernetes.pods import uses_gpus

GROUP = "scheduling.k8s.io/group-name"


def pod(annotations=(), limits=(("nvidia.com/gpu", "8"),), owner="ReplicaSet", **spec):
    metadata = {
        "namespace": "ml", "name": "a", "uid": "1", "creationTimestamp": "2026-01-01T00:00:00Z",
        "annotations": dict(annotations),
        "ownerReferences": [{"kind": owner, "uid": "77", "controller": True}],
    }  # fmt: skip
    containers = [{"resources": {"limits": dict(limits)}}]
    return {"metadata": metadata, "spec": {"containers": containers, **spec}}


def test_network_cards_are_not_gpus():
    cards = {"nvidia.com/hostdev": "8"}

    assert not uses_gpus(pod(limits=cards))
    assert job_of(pod(limits=cards | {"nvidia.com/gpu": "8"})).gpu_count == 8


@pytest.mark.parametrize(
    ("annotations", "owner", "gang"),
    [
        ({"pod-group-name": "pg-train"}, "Job", "ml/pg-train"),
        ({GROUP: "podgroup-77"}, "ReplicaSet", ""),
        ({GROUP: "podgroup-77"}, "Job", "ml/podgroup-77"),
        ({GROUP: "chosen"}, "ReplicaSet", "ml/chosen"),
    ],
)
def test_gang_follows_kai_and_volcano(annotations, owner, gang):
    assert job_of(pod(annotations, owner=owner)).gang == gang


def test_pod_with_resource_claims_is_not_evicted():
    assert "resource claims" in job_of(pod(limits=(), resourceClaims=[{"name": "gpu"}])).obstacle


@pytest.mark.parametrize("code", ["", "0", "256", "-1", "true", "²", "9" * 5000])
def test_job_pod_needs_a_valid_exit_code(code):
    def obstacle(code):
        marks = {"esnode.io/eviction-exit-code": code}
        return job_of(pod(marks, owner="Job", restartPolicy="OnFailure")).obstacle

    assert "exits with 0" in obstacle(code)
    assert obstacle("143") == ""


@pytest.mark.parametrize(
    ("action", "operator", "values", "retries", "survives"),
    [
        ("FailJob", "NotIn", [42], 6, False),
        ("FailIndex", "In", [137], 6, False),
        ("FailJob", "In", [1], 6, True),
        ("Ignore", "In", [137, 143], 0, True),
        ("Ignore", "In", [143], 0, False),
    ],
)
def test_first_matching_exit_code_rule_decides(action, operator, values, retries, survives):
    rules = [{"action": action, "onExitCodes": {"operator": operator, "values": values}}]
    job = {"spec": {"backoffLimit": retries, "podFailurePolicy": {"rules": rules}}}

    assert survives_eviction(job) is survives


INDEX = {"batch.kubernetes.io/job-completion-index": "0"}
JOB_SET = {
    "jobset.sigs.k8s.io/jobset-name": "rl",
    "jobset.sigs.k8s.io/replicatedjob-name": "actors",
}


@pytest.mark.parametrize(
    ("marks", "gang"),
    [
        ({}, ""),
        (INDEX, "ml/train"),
        (INDEX | JOB_SET, "ml/rl/actors"),
        ({GROUP: "ray-pg", "ray.io/cluster": "ray"}, ""),
        ({"esnode.io/gang": "mine", "ray.io/cluster": "ray"}, "ml/mine"),
    ],
)
def test_gang_covers_an_indexed_job_and_only_one_role(marks, gang):
    worker = pod(marks, owner="Job")
    worker["metadata"]["ownerReferences"][0]["name"] = "train"

    assert job_of(worker).gang == gang


def test_indexed_job_is_one_gang_although_kai_groups_each_pod_alone():
    worker = pod(
        {"pod-group-name": "pg-a-77", "batch.kubernetes.io/job-completion-index": "0"}, owner="Job"
    )
    worker["metadata"]["ownerReferences"][0]["name"] = "train"

    assert job_of(worker).gang == "ml/train"

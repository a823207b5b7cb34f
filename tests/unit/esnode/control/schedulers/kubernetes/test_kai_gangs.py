"""NVIDIA's KAI scheduler puts the pods of a Kubernetes Job into a group.

esnode treats such a group as one synchronous training job, unless it knows that the pods are
independent.
"""

from types import SimpleNamespace

import pytest

from esnode.control.schedulers.kubernetes.backend import KubernetesBackend
from esnode.control.schedulers.model import SchedulerError
from tests.unit.esnode.control.schedulers.kubernetes.test_gpu_sharing import api_pod

GROUP = "ml/pg-sweep-77"
"""The name of the pod group that the KAI scheduler has made.

Release 0.10.0 uses the same name for the training job, so old and new agents agree during an
upgrade.
"""


async def read_gangs(job_annotations, *, pod_annotations=(), container=()):
    """List a Kubernetes Job's two pods twice.

    Return the synchronous training job that each pod is assigned to, and the API paths that were
    requested.
    """
    owner = {"kind": "Job", "name": "sweep", "uid": "77", "controller": True}
    annotations = {"pod-group-name": "pg-sweep-77", **dict(pod_annotations)}
    pods = {
        name: api_pod(name, annotations, {"nvidia.com/gpu": "1"}, [owner])
        for name in ("sweep-a", "sweep-b")
    }
    for pod in pods.values():
        pod["spec"]["containers"][0].update(container)
    paths = []

    async def request(method, path):
        paths.append(path)
        if job_annotations is None:
            raise SchedulerError("forbidden")
        return {"metadata": {"annotations": job_annotations}}

    backend = KubernetesBackend(
        SimpleNamespace(request=request), SimpleNamespace(pods=pods, pod_error="")
    )
    return [job.gang for _ in range(2) for job in await backend.read_jobs(frozenset())], paths


@pytest.mark.parametrize(
    ("annotations", "gang"),
    [
        ({}, ""),
        ({"kai.scheduler/batch-min-member": "1"}, ""),
        ({"kai.scheduler/batch-min-member": "2"}, GROUP),
        (None, GROUP),
    ],
    ids=["default", "one member", "two members", "the Job cannot be read"],
)
async def test_group_is_no_gang_if_its_job_needs_one_member(annotations, gang):
    gangs, paths = await read_gangs(annotations)

    assert gangs == [gang] * 4
    assert paths == ["/apis/batch/v1/namespaces/ml/jobs/sweep"]


@pytest.mark.parametrize(
    "signs",
    [
        {"pod_annotations": {"batch.kubernetes.io/job-completion-index": "0"}},
        {"container": {"command": ["torchrun", "--nnodes=2", "train.py"]}},
        {"container": {"args": ["torchrun --rdzv-endpoint etcd:2379 train.py"]}},
        {"container": {"env": [{"name": "MASTER_ADDR", "value": "trainer"}]}},
    ],
    ids=["indexed", "command", "arguments", "variable"],
)
async def test_training_without_the_annotation_keeps_its_gang(signs):
    assert await read_gangs({}, **signs) == ([GROUP] * 4, [])

"""Finds the Jobs whose pods are independent, although KAI Scheduler has put them into one group.

KAI makes one group for every Job. The group needs only one member unless the Job's own annotation
asks for more. The pods do not have that annotation, so the Job is read once. In doubt, a group
stays a gang: one slow member would slow down all the others.
"""

import json
import re
from urllib.parse import quote

import trio

from esnode.control.schedulers.kubernetes import objects
from esnode.control.schedulers.kubernetes.api import NodeApi
from esnode.control.schedulers.kubernetes.client import Object
from esnode.control.schedulers.model import SchedulerError
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob

_MINIMUM = "kai.scheduler/batch-min-member"
_RENDEZVOUS = re.compile(r"nnodes|num[_-](?:machines|nodes)|rdzv|master[_-]addr|world_size", re.I)
"""Matches the options and variables with which the ranks of one training run find each other."""
_JOBS_MAX = 1024
_RETRY_SECONDS = 300.0
"""The chart lets only an agent that may evict pods read Jobs."""


class KaiGangs:
    """Remembers which of this node's Jobs need only one member."""

    def __init__(self, api: NodeApi) -> None:
        self._api = api
        self._needs_one_member: dict[str, bool] = {}
        """By the name of the gang."""
        self._retry_at_seconds = 0.0

    async def is_independent(self, pod: Object, job: SchedulerJob) -> bool:
        """Whether the pod's gang is only KAI's group, and the pod is known to wait for no other."""
        if not _has_only_kai_group(pod, job):
            return False
        if job.gang not in self._needs_one_member and trio.current_time() >= self._retry_at_seconds:
            if len(self._needs_one_member) >= _JOBS_MAX:
                self._needs_one_member.clear()  # most have ended, and the others are read again
            try:
                self._needs_one_member[job.gang] = await self._read_minimum(pod) == "1"
            except SchedulerError:
                self._retry_at_seconds = trio.current_time() + _RETRY_SECONDS
        return self._needs_one_member.get(job.gang, False)

    async def _read_minimum(self, pod: Object) -> str:
        name = quote(objects.controller_of(pod)["name"], safe="")
        path = f"/apis/batch/v1/namespaces/{pod['metadata']['namespace']}/jobs/{name}"
        job = await self._api.request("GET", path)
        return str(job["metadata"].get("annotations", {}).get(_MINIMUM, "1"))


def _has_only_kai_group(pod: Object, job: SchedulerJob) -> bool:
    """Whether KAI's group of the pod's Job is the only sign that the pod is in a gang."""
    owner = objects.controller_of(pod)
    metadata = pod["metadata"]
    group = f"{metadata['namespace']}/pg-{owner.get('name')}-{owner.get('uid')}"
    if owner.get("kind") != "Job" or job.gang != group:
        return False
    if objects.COMPLETION_INDEX in metadata.get("annotations", {}) | metadata.get("labels", {}):
        return False
    launches = [
        [container.get(key) for key in ("command", "args", "env")]
        for container in pod["spec"].get("containers", ())
    ]
    return not _RENDEZVOUS.search(json.dumps(launches))

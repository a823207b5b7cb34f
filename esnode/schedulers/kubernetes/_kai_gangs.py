"""Finds the Jobs that KAI Scheduler runs as a gang.

KAI puts all pods of a Job into one group, which needs only one member unless the Job's own
annotation asks for more. The pods do not have that annotation, so the Job is read once.
"""

from urllib.parse import quote

import trio

from esnode.kubernetes.client import Object
from esnode.schedulers.kubernetes import objects
from esnode.schedulers.kubernetes.api import NodeApi
from esnode.schedulers.model import SchedulerError

_MINIMUM = "kai.scheduler/batch-min-member"
_JOBS_MAX = 1024
_RETRY_SECONDS = 300.0
"""The chart lets only an agent that may evict pods read Jobs."""


def kai_job_group(pod: Object) -> str:
    """Return ``NAMESPACE/GROUP`` if the pod is in the group that KAI has made for its Job."""
    owner = objects.controller_of(pod)
    group = pod["metadata"].get("annotations", {}).get("pod-group-name")
    is_member = owner.get("kind") == "Job" and group == objects._kai_group_name(owner)
    return f"{pod['metadata']['namespace']}/{group}" if is_member else ""


class KaiGangs:
    """Remembers which of this node's Jobs are gangs. A Job that cannot be read is none."""

    def __init__(self, api: NodeApi) -> None:
        self._api = api
        self._is_gang: dict[str, bool] = {}
        """By the name of the group."""
        self._retry_at_seconds = 0.0

    async def gang_of(self, pod: Object) -> str:
        """Return the gang of a pod in its Job's group; empty if the pods are independent."""
        group = kai_job_group(pod)
        if group not in self._is_gang and trio.current_time() >= self._retry_at_seconds:
            if len(self._is_gang) >= _JOBS_MAX:
                self._is_gang.clear()  # most have ended, and the others are read again
            try:
                self._is_gang[group] = await self._needs_several_members(pod)
            except SchedulerError:
                self._retry_at_seconds = trio.current_time() + _RETRY_SECONDS
        return group if self._is_gang.get(group) else ""

    async def _needs_several_members(self, pod: Object) -> bool:
        name = quote(objects.controller_of(pod)["name"], safe="")
        path = f"/apis/batch/v1/namespaces/{pod['metadata']['namespace']}/jobs/{name}"
        job = await self._api.request("GET", path)
        return bool(job["metadata"].get("annotations", {}).get(_MINIMUM, "1") != "1")

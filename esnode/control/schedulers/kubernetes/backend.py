"""Implements `Backend` with taints, a node condition, Events and the Eviction API.

`Backend` is what esnode needs from a scheduler: to drain this node, to publish its *headroom* (how
much of the rack's power budget is spare), and to migrate its jobs. A job's `attempt` is the pod's
UID. Where a method takes `blocked`, that is the reason why esnode may not act now, or empty.
"""

import random
from collections import Counter
from collections.abc import Collection
from urllib.parse import quote

from cluster.base.structs import replace
from esnode.control.schedulers.kubernetes import gpu_sharing, objects
from esnode.control.schedulers.kubernetes.api import NodeApi
from esnode.control.schedulers.kubernetes.client import Object
from esnode.control.schedulers.kubernetes.kai_gangs import KaiGangs
from esnode.control.schedulers.kubernetes.objects import (
    DRAIN_TAINT,
    HEADROOM,
    MIGRATION_TAINT,
    OPT_IN,
)
from esnode.control.schedulers.kubernetes.pods import PodWatch
from esnode.control.schedulers.model import (
    Headroom,
    Migration,
    Reason,
    SchedulerError,
    SchedulerNode,
    Step,
)
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob

CONDITION = "EsnodeDrained"
PAGE_SIZE = 100
_PAGES_MAX = 3
PROBES_MAX = 16
"""Nodes whose pods are listed in one search for free GPUs."""
REPLACEMENT_SECONDS = 15.0
"""A StatefulSet or Job creates the replacement only after the pod has gone, or after a back-off."""
_EXITED_WITH_ZERO = (
    "the pod exited with 0, so its controller may count the work as finished and start no "
    "replacement; resubmit it if it was not finished"
)


class KubernetesBackend:
    """Drains one Kubernetes node and migrates its pods.

    A drain is a taint with a node condition that explains it. A migration is an eviction: the pod's
    controller creates the replacement, and the Kubernetes scheduler places it. Pods are read from
    the watch, and the node through `NodeApi`.
    """

    opt_in_advice = f'annotate the pod with {OPT_IN}: "true", or see scheduler_migrate'
    drain_command = "kubectl drain {} --ignore-daemonsets"
    can_choose_destination = False

    def __init__(self, api: NodeApi, pods: PodWatch) -> None:
        self._api = api
        self._pods = pods
        self._kai_gangs = KaiGangs(api)
        self._cursors: dict[str, str] = {}
        """Where the next search for a destination continues, by node selector."""
        self._completing: set[str] = set()
        """UIDs of the evicted pods for which exit code 0 ends the work."""

    async def read_node(self) -> SchedulerNode:
        """Fetch this node."""
        await self._api.refresh()
        node = self._api.node
        return SchedulerNode(
            name=self._api.name,
            drain=objects.taints_of(node).get(DRAIN_TAINT, ""),
            foreign_drain="cordoned" if node["spec"].get("unschedulable") else "",
        )

    async def read_jobs(
        self, seen: frozenset[str], *, is_urgent: bool = False
    ) -> list[SchedulerJob]:
        """Return the GPU pods, from the watch."""
        pods = [(pod, objects.job_of(pod)) for pod in self._live_pods().values()]
        gpu_pods = [
            (pod, job)
            for pod, job in pods
            if (gpu_sharing.asks_for_gpus(pod) or {job.id, job.cgroup_id} & seen)
            and not gpu_sharing.is_reservation_pod(pod)
        ]
        return [
            replace(job, gang="")
            if job.gang and await self._kai_gangs.is_independent(pod, job)
            else job
            for pod, job in gpu_pods
        ]

    async def local_jobs(self) -> Collection[str]:
        """Return nothing: telemetry already has the kubelet's pods."""
        return ()

    async def warn(self, job: SchedulerJob, reason: str, message: str) -> None:
        """Create an Event, which `kubectl describe pod` shows."""
        if pod := self._pods.pods.get(job.attempt):
            await self._api.record_event("Pod", pod, reason, message)

    def _live_pods(self) -> dict[str, Object]:
        if self._pods.pod_error:
            raise SchedulerError(f"cannot watch pods: {self._pods.pod_error}")
        return {uid: pod for uid, pod in self._pods.pods.items() if not objects.has_ended(pod)}

    async def set_drain(self, reason: Reason | None) -> None:
        """Write the taint last: until it has changed, the whole call is repeated."""
        api = self._api
        is_drained = reason is not None
        reason_code = reason.cause.title().replace("-", "") if reason else "InService"
        message = reason.detail if reason else "The node accepts new pods again."
        await api.set_condition(CONDITION, reason_code, message, is_true=is_drained)
        await api.set_taint(DRAIN_TAINT, reason.cause if reason else None)
        await api.record_event("Node", api.node, reason_code, message, is_warning=is_drained)

    def shows_headroom(self, headroom: Headroom | None) -> bool:
        """Whether the node's label and taint match the headroom."""
        node = self._api.node
        label = node["metadata"].get("labels", {}).get(HEADROOM)
        is_tainted = HEADROOM in objects.taints_of(node)
        return label == headroom and is_tainted == (headroom is Headroom.NONE)

    async def set_headroom(self, headroom: Headroom | None) -> None:
        """Set the label. The taint also steers pods that have no affinity for the label."""
        taint = headroom if headroom is Headroom.NONE else None
        await self._api.set_taint(HEADROOM, taint, "PreferNoSchedule", {HEADROOM: headroom})

    async def check_migration(self, job: SchedulerJob, among: Collection[str] | None) -> str:
        """Try the eviction as a dry run, then look for a node with free GPUs."""
        pod = self._live_pods().get(job.attempt)
        if pod is None:
            raise SchedulerError("the pod no longer runs on this node")
        if obstacle := objects.job_of(pod).obstacle:
            raise SchedulerError(obstacle)
        await self._api.evict(pod, is_dry_run=True)
        await self._check_job_retries(pod)
        capacities = await self._candidates(pod, among)
        names = list(capacities)
        for name in random.Random().sample(names, min(PROBES_MAX, len(names))):
            params = {"fieldSelector": f"spec.nodeName={name}", "resourceVersion": "0"}
            pods = (await self._api.request("GET", "/api/v1/pods", params=params))["items"] or ()
            free_gpus = capacities[name] - objects.gpu_requests(pods)
            if gpu_sharing.gpus_for_replacement(pod) <= free_gpus:
                return name
        raise SchedulerError("no other node with room for the pod was found")

    async def _check_job_retries(self, pod: Object) -> None:
        """Raise `SchedulerError` if the eviction would fail the Job that owns the pod."""
        owner = objects.controller_of(pod)
        if (owner.get("apiVersion"), owner.get("kind")) != ("batch/v1", "Job"):
            return
        name = quote(owner["name"], safe="")
        path = f"/apis/batch/v1/namespaces/{pod['metadata']['namespace']}/jobs/{name}"
        job = await self._api.request("GET", path)
        if not objects.survives_eviction(job, objects.eviction_exit_codes(pod)):
            raise SchedulerError(
                f"an eviction would fail Job {name}; raise its backoffLimit, or ignore "
                "DisruptionTarget in the first rule of its podFailurePolicy"
            )

    async def _candidates(
        self, pod: Object, among: Collection[str] | None
    ) -> dict[str, Counter[str]]:
        """Return the GPU capacity of some other nodes that admit the pod.

        A search reads a few pages of nodes, and the next search continues after them.
        """
        selector = ",".join(map("=".join, pod["spec"].get("nodeSelector", {}).items()))
        cursor = self._cursors.pop(selector, "")
        found = {}
        for _ in range(_PAGES_MAX):
            params = {"labelSelector": selector, "limit": PAGE_SIZE, "continue": cursor}
            page = await self._api.request("GET", "/api/v1/nodes", params=params)
            for node in page["items"] or ():
                name = node["metadata"]["name"]
                is_wanted = name != self._api.name and (among is None or name in among)
                if is_wanted and objects.admits(node, pod):
                    found[name] = objects.gpu_capacity(node)
            cursor = page["metadata"].get("continue", "")
            if not cursor or len(found) >= PROBES_MAX:
                break
        if cursor:
            self._cursors[selector] = cursor
        return found

    async def advance(self, migration: Migration, now: float, blocked: str) -> Migration:
        """Evict the pod, wait until it has stopped, and give its replacement time to be placed.

        Each call takes at most one step. `blocked` is the reason why no eviction may start; empty
        if one may.
        """
        pod = self._live_pods().get(migration.attempt)
        if pod is not None and objects.runs_to_completion(pod):
            self._completing.add(migration.attempt)

        # The pod has stopped.
        if pod is None:
            was_completing = migration.attempt in self._completing
            self._completing.discard(migration.attempt)
            if was_completing and migration.attempt in self._pods.succeeded:
                return migration.at(Step.FAILED, _EXITED_WITH_ZERO)
            if migration.step is not Step.STARTING:
                # Without a drain, only the migration taint keeps the replacement off this node, and
                # that taint is removed when the migration ends.
                is_drained = DRAIN_TAINT in objects.taints_of(self._api.node)
                until = now + (0 if is_drained else REPLACEMENT_SECONDS)
                return migration.at(Step.STARTING, "stopped", wait_until_unix_seconds=until)
            if now < migration.wait_until_unix_seconds:
                return migration
            return migration.at(Step.DONE, "evicted; its controller starts the replacement")

        # The pod still exists. Evict it once, and then wait.
        if migration.step is Step.PREPARING and not objects.is_terminating(pod):
            if reason := blocked or objects.job_of(pod).obstacle:
                return migration.at(Step.FAILED, reason)
            await self._api.set_taint(MIGRATION_TAINT, migration.reason.cause)
            await self._api.evict(pod)
            await self._api.record_event("Pod", pod, "EvictedByEsnode", str(migration.reason))
        if now > migration.expires_unix_seconds:
            return migration.at(Step.FAILED, "evicted, but the pod is still terminating")
        return migration.at(Step.STOPPING, "evicted; the pod is terminating")

    async def clean_up(self, now: float) -> None:
        """Remove the taint of a migration, and a condition whose drain taint is gone."""
        api = self._api
        taints = objects.taints_of(api.node)
        if MIGRATION_TAINT in taints:
            await api.set_taint(MIGRATION_TAINT, None)
        if DRAIN_TAINT not in taints and objects.has_condition(api.node, CONDITION):
            await api.set_condition(CONDITION, "InService", "The node has no taint.", is_true=False)

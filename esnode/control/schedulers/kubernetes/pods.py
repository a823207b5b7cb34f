"""Tracks this node's pods, and the events that disrupt them."""

from collections import deque
from collections.abc import Callable
from datetime import datetime

import trio

from esnode.control.schedulers.kubernetes.client import KubernetesClient, Object
from esnode.control.schedulers.kubernetes.reflector import Reflector
from esnode.drivers.pod_resources import GPU_RESOURCE
from esnode.model.readings.pods import PodEvent

RECENT_SECONDS = 30.0
"""Listed events and crashes older than this cannot explain a new slowdown."""
PENDING_MAX = 100
_ROUTINE = ("Scheduled", "FailedScheduling", "Pulling", "Pulled", "Created", "Started")
_DISRUPTIVE = ("Preempted", "Preempting", "Evicted", "TaintManagerEviction")
"""Reasons that matter even in events of type Normal."""


class PodWatch:
    """Keeps the pods that are bound to this node, and collects the events that disrupt them.

    One `Reflector` watches the pods, and another optionally watches Events. A disruption comes
    either from a change of a pod's status, or from an Event about a known pod. `drain_events` hands
    both kinds to the caller.
    """

    def __init__(
        self, client: KubernetesClient, unix_clock: Callable[[], float], *, with_events: bool = True
    ) -> None:
        self.client = client
        self.pods: dict[str, Object] = {}
        """By UID."""
        self.succeeded: deque[str] = deque(maxlen=PENDING_MAX)
        """UIDs of the latest pods that exited with 0, including pods that have been deleted."""
        self._unix_clock = unix_clock
        self._pending: deque[PodEvent] = deque(maxlen=PENDING_MAX)
        self._unmatched: deque[Object] = deque(maxlen=PENDING_MAX)
        """Events of unknown pods. The watches are independent, so an event can precede its pod."""
        self._reported: deque[tuple[str, str]] = deque(maxlen=PENDING_MAX)
        """UID and version of the latest reported events, which a new list delivers again."""
        on_node = f"spec.nodeName={client.settings.node_name}"
        # The API cannot select events by node, so at least leave out the frequent ones.
        notable = ",".join(["involvedObject.kind=Pod", *(f"reason!={name}" for name in _ROUTINE)])
        self._reflectors = [
            Reflector(client, "/api/v1/pods", on_node, self._on_pod, self._on_pods_listed)
        ]
        if with_events:
            self._reflectors.append(Reflector(client, "/api/v1/events", notable, self._on_event))

    @property
    def pod_error(self) -> str:
        """Why `pods` may be out of date; otherwise empty."""
        return self._reflectors[0].error

    @property
    def error(self) -> str:
        """Why pods or events are not being watched; otherwise empty."""
        return next((reflector.error for reflector in self._reflectors if reflector.error), "")

    async def run(self) -> None:
        """Watch until cancelled."""
        async with trio.open_nursery() as nursery:
            for reflector in self._reflectors:
                nursery.start_soon(reflector.run)

    def drain_events(self) -> list[PodEvent]:
        """Return the events since the previous call."""
        events = list(self._pending)
        self._pending.clear()
        return events

    def _on_pod(self, change: str, pod: Object) -> None:
        """Record a pod's change, and report the disruptions that are new."""
        uid = pod["metadata"]["uid"]
        # This field is large, and never read.
        pod["metadata"].pop("managedFields", None)
        # A pod that is seen for the first time is compared with itself, so it has nothing new.
        previous = self.pods.pop(uid, pod)
        for reason, timestamp in sorted(_disruptions(pod) - _disruptions(previous)):
            if self._is_recent(timestamp) or (change != "LISTED" and not timestamp):
                self._report(pod, reason)
        # An event can arrive before its pod is known.
        for event in self._unmatched:
            if _concerns(event, pod) and self._is_recent(_last_seen(event)):
                self._report_event(pod, event)
        if pod.get("status", {}).get("phase") == "Succeeded" and uid not in self.succeeded:
            self.succeeded.append(uid)
        if change != "DELETED":
            self.pods[uid] = pod

    def _on_pods_listed(self, uids: set[str]) -> None:
        self.pods = {uid: pod for uid, pod in self.pods.items() if uid in uids}

    def _on_event(self, change: str, event: Object) -> None:
        reason = event.get("reason", "Unknown")
        if change == "DELETED" or not (event.get("type") == "Warning" or reason in _DISRUPTIVE):
            return
        if change == "LISTED" and not self._is_recent(_last_seen(event)):
            return
        pod = next((pod for pod in self.pods.values() if _concerns(event, pod)), None)
        if pod is None:
            self._unmatched.append(event)
        else:
            self._report_event(pod, event)

    def _is_recent(self, timestamp: str) -> bool:
        oldest = self._unix_clock() - RECENT_SECONDS
        return bool(timestamp) and datetime.fromisoformat(timestamp).timestamp() >= oldest

    def _report_event(self, pod: Object, event: Object) -> None:
        occurrence = event["metadata"]["uid"], event["metadata"]["resourceVersion"]
        if occurrence not in self._reported:
            self._reported.append(occurrence)
            self._report(pod, event.get("reason", "Unknown"))

    def _report(self, pod: Object, reason: str) -> None:
        metadata = pod["metadata"]
        self._pending.append(
            PodEvent(
                pod=_name(metadata),
                uid=metadata["uid"],
                reason=reason[:64],
                uses_gpus=uses_gpus(pod),
            )
        )


def uses_gpus(pod: Object) -> bool:
    """Whether a pod requests a GPU from a device plugin."""
    return any(
        GPU_RESOURCE.fullmatch(resource)
        for container in pod["spec"]["containers"]
        for resource in container.get("resources", {}).get("limits", {})
    )


def _name(reference: Object) -> str:
    return f"{reference.get('namespace', 'default')}/{reference.get('name')}"


def _concerns(event: Object, pod: Object) -> bool:
    target = event["involvedObject"]
    metadata = pod["metadata"]
    return _name(target) == _name(metadata) and target.get("uid") in (None, metadata["uid"])


def _last_seen(event: Object) -> str:
    return str(
        (event.get("series") or {}).get("lastObservedTime")
        or event.get("lastTimestamp")
        or event["metadata"]["creationTimestamp"]
    )


def _disruptions(pod: Object) -> set[tuple[str, str]]:
    """Return (reason, timestamp) of evictions and crashes, which need not produce an Event."""
    status = pod.get("status", {})
    disruptions = {
        (condition.get("reason", "Evicted"), condition.get("lastTransitionTime") or "")
        for condition in status.get("conditions", ())
        if (condition["type"], condition["status"]) == ("DisruptionTarget", "True")
    }
    if "deletionTimestamp" in pod["metadata"]:  # its containers are expected to be killed
        return disruptions
    for container in status.get("containerStatuses", ()):
        for state in ("state", "lastState"):
            ended = container.get(state, {}).get("terminated", {})
            if ended.get("exitCode"):
                disruptions.add((ended.get("reason", "Error"), ended.get("finishedAt") or ""))
    return disruptions

"""The API requests of the Kubernetes back end."""

from contextlib import suppress
from http import HTTPStatus
from typing import Any

from esnode.base.clock import unix_seconds
from esnode.base.times import utc_text
from esnode.control.schedulers.kubernetes.client import KubernetesClient, KubernetesError, Object
from esnode.control.schedulers.model import SchedulerError

CONFLICT_RETRIES = 4
_PATCH = {"Content-Type": "application/strategic-merge-patch+json"}


class ApiError(SchedulerError):
    """A failed request, with its HTTP status."""

    def __init__(self, error: KubernetesError) -> None:
        super().__init__(str(error))
        self.status = error.status


class NodeApi:
    """Requests on behalf of one node. Its methods raise `ApiError`."""

    def __init__(self, client: KubernetesClient) -> None:
        self._client = client
        self.name = client.settings.node_name
        self._path = f"/api/v1/nodes/{self.name}"
        self.node: Object = {}
        """As last read or written."""

    async def request(self, method: str, path: str, **options: Any) -> Object:
        """Send any request."""
        try:
            return await self._client.request(method, path, **options)
        except KubernetesError as error:
            raise ApiError(error) from None

    async def refresh(self) -> None:
        """Read the node."""
        self.node = await self.request("GET", self._path)

    async def set_taint(
        self, key: str, value: str | None, effect: str = "NoSchedule", labels: Object | None = None
    ) -> None:
        """Set one taint, or remove it if `value` is None.

        A patch replaces the whole list of taints. It therefore names the node's version, and is
        retried if another writer has changed the node.
        """
        ours = [] if value is None else [{"key": key, "value": value, "effect": effect}]
        for retries_left in reversed(range(CONFLICT_RETRIES)):
            others = [taint for taint in self.node["spec"].get("taints", ()) if taint["key"] != key]
            version = self.node["metadata"]["resourceVersion"]
            patch = {
                "metadata": {"resourceVersion": version, "labels": labels or {}},
                "spec": {"taints": others + ours},
            }
            try:
                self.node = await self.request("PATCH", self._path, json=patch, headers=_PATCH)
            except ApiError as error:
                if error.status != HTTPStatus.CONFLICT or not retries_left:
                    raise
                await self.refresh()
            else:
                return

    async def set_condition(self, kind: str, reason: str, message: str, *, is_true: bool) -> None:
        """Set one condition; the server merges it with the others."""
        now = utc_text(unix_seconds())
        condition = {"type": kind, "status": str(is_true), "reason": reason, "message": message}
        times = {"lastHeartbeatTime": now, "lastTransitionTime": now}
        patch = {"status": {"conditions": [condition | times]}}
        self.node = await self.request("PATCH", f"{self._path}/status", json=patch, headers=_PATCH)

    async def record_event(
        self, kind: str, about: Object, reason: str, message: str, *, is_warning: bool = True
    ) -> None:
        """Create an Event. Like every Event, it is best effort."""
        metadata = about["metadata"]
        now = utc_text(unix_seconds())
        reference = {key: metadata[key] for key in ("namespace", "name", "uid") if key in metadata}
        event = {
            "metadata": {"generateName": "esnode-"},
            "involvedObject": {"apiVersion": "v1", "kind": kind, **reference},
            "source": {"component": "esnode", "host": self.name},
            "type": "Warning" if is_warning else "Normal",
            "reason": reason,
            "message": message,
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        }
        namespace = metadata.get("namespace", "default")
        with suppress(ApiError):
            await self.request("POST", f"/api/v1/namespaces/{namespace}/events", json=event)

    async def evict(self, pod: Object, *, is_dry_run: bool = False) -> None:
        """Evict this very pod, and never a successor with the same name."""
        namespace, name, uid = (pod["metadata"][key] for key in ("namespace", "name", "uid"))
        eviction = {
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"namespace": namespace, "name": name},
            "deleteOptions": {"preconditions": {"uid": uid}},
        }
        path = f"/api/v1/namespaces/{namespace}/pods/{name}/eviction"
        params = {"dryRun": "All"} if is_dry_run else {}
        await self.request("POST", path, json=eviction, params=params)

"""Lists a Kubernetes collection and then watches it, retrying through every failure."""

import random
from collections.abc import Callable
from http import HTTPStatus

import structlog
import trio

from esnode.control.schedulers.kubernetes.client import KubernetesClient, KubernetesError, Object

log = structlog.get_logger("esnode.kubernetes")

PAGE_SIZE = 200
RETRY_SECONDS_MIN = 1.0
RETRY_SECONDS_MAX = 30.0
_VERSION_REJECTED = (HTTPStatus.GONE, HTTPStatus.GATEWAY_TIMEOUT, HTTPStatus.BAD_REQUEST)
"""Too old, too new (etcd was restored) or invalid. After other errors the watch resumes, so that
a restart of the API server does not make every agent list again."""


class Reflector:
    """Delivers every change of a collection.

    It lists the collection once, and then watches from the version of the last change. It lists
    again only if the server rejects that version, or sends an unexpected response.
    """

    def __init__(
        self,
        client: KubernetesClient,
        path: str,
        field_selector: str,
        on_change: Callable[[str, Object], None],
        on_listed: Callable[[set[str]], None] = lambda uids: None,
    ) -> None:
        """`on_change` receives LISTED, ADDED, MODIFIED or DELETED with the object.

        `on_listed` receives the UIDs of a complete list; all other objects have been deleted.
        """
        self._client = client
        self._path = path
        self._params = {"fieldSelector": field_selector}
        self._on_change = on_change
        self._on_listed = on_listed
        self._version = ""
        self.error = "connecting"
        """Why changes are not arriving; empty while they are."""

    async def run(self) -> None:
        """Run until cancelled."""
        delay = RETRY_SECONDS_MIN
        jitter = random.Random()
        while True:
            started = trio.current_time()
            try:
                await self._sync()
            except KubernetesError as error:
                # An expired version is routine, so it is not reported as an error.
                self._fail("" if error.status == HTTPStatus.GONE else str(error))
                if error.status in _VERSION_REJECTED:
                    self._version = ""
            except (LookupError, TypeError, AttributeError, ValueError) as error:
                self._fail(f"unexpected response from the API server: {error!r:.100}")
                self._version = ""
            if trio.current_time() - started > RETRY_SECONDS_MAX:
                delay = RETRY_SECONDS_MIN
            await trio.sleep(delay * jitter.uniform(0.5, 1.0))
            delay = min(2 * delay, RETRY_SECONDS_MAX)

    async def _sync(self) -> None:
        """List the collection if no version is known, then watch it until the server stops."""
        self._version = self._version or await self._list()
        params = self._params | {"resourceVersion": self._version}
        await self._client.watch(self._path, params, self._handle, self._on_accepted)

    def _on_accepted(self) -> None:
        self.error = ""

    async def _list(self) -> str:
        """Deliver every object, page by page, and return the collection's version."""
        uids = set()
        params = self._params | {"limit": str(PAGE_SIZE)}
        while True:
            page = await self._client.request("GET", self._path, params=params)
            for item in page["items"] or ():
                uids.add(item["metadata"]["uid"])
                self._on_change("LISTED", item)
            if not page["metadata"].get("continue"):
                self._on_listed(uids)
                return str(page["metadata"]["resourceVersion"])
            params["continue"] = page["metadata"]["continue"]

    def _handle(self, change: str, item: Object) -> None:
        self._version = item["metadata"]["resourceVersion"]
        if change != "BOOKMARK":
            self._on_change(change, item)

    def _fail(self, message: str) -> None:
        if message and message != self.error:
            log.warning("kubernetes_watch_failed", path=self._path, detail=message)
        self.error = message

"""Requests to the Kubernetes API server. Credentials are read per request, so they can rotate."""

import json
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import trio

from esnode.base.thread_pools import thread_pool
from esnode.base.tls import client_context, why_untrusted
from esnode.control.schedulers.kubernetes.settings import KubernetesSettings

REQUEST_SECONDS = 20.0
WATCH_SECONDS = 120
"""The server ends a watch after this long; a longer one has lost its connection."""

Object = dict[str, Any]


class KubernetesError(Exception):
    """A request failed. The message never contains the token."""

    def __init__(self, message: str, status: int = 0) -> None:
        advice = {401: "; check kubernetes_token_path", 403: "; check the agent's RBAC role"}
        super().__init__(message[:300] + advice.get(status, ""))
        self.status = status
        """The HTTP status; 0 if there was no response."""


class KubernetesClient:
    """A client without state. Its methods raise `KubernetesError`."""

    def __init__(self, settings: KubernetesSettings) -> None:
        self.settings = settings

    async def request(self, method: str, path: str, **options: Any) -> Object:
        """Return the response's object. `options` are those of httpx."""
        async with self._open(method, path, REQUEST_SECONDS, **options) as response:
            return _parse(await response.aread())

    async def watch(
        self,
        path: str,
        params: Mapping[str, str],
        handle: Callable[[str, Object], None],
        on_accepted: Callable[[], None] = lambda: None,
    ) -> None:
        """Pass the type and object of each watch event to `handle`, until the server stops."""
        query = {"watch": 1, "allowWatchBookmarks": 1, "timeoutSeconds": WATCH_SECONDS, **params}
        failure = None
        async with self._open(
            "GET", path, WATCH_SECONDS + REQUEST_SECONDS, params=query
        ) as response:
            on_accepted()
            pending = b""
            # aiter_lines would also split at Unicode line separators inside JSON strings.
            async for data in response.aiter_bytes():
                *lines, pending = (pending + data).split(b"\n")
                for event in map(_parse, filter(None, lines)):
                    if event.get("type") == "ERROR":  # the last event of its stream
                        failure = event["object"]
                    else:
                        handle(event["type"], event["object"])
        if failure is not None:
            raise KubernetesError(str(failure.get("message")), failure.get("code", 0))

    @asynccontextmanager
    async def _open(
        self, method: str, path: str, timeout_seconds: float, **options: Any
    ) -> AsyncIterator[httpx.Response]:
        url = self.settings.url
        try:
            with trio.fail_after(timeout_seconds):
                client = await trio.to_thread.run_sync(
                    self._connect, abandon_on_cancel=True, limiter=thread_pool(__name__)
                )
                async with client, client.stream(method, path, **options) as response:
                    if not response.is_success:
                        raise _refusal(response.status_code, await response.aread())
                    yield response
        except trio.TooSlowError, httpx.TimeoutException:
            raise KubernetesError(f"{url} timed out") from None
        except (httpx.HTTPError, httpx.InvalidURL, OSError) as error:
            if reason := why_untrusted(error):  # httpx leaves the text of that error empty
                raise KubernetesError(f"{url}: {reason}; check kubernetes_ca_path") from None
            raise KubernetesError(
                f"{url} is unreachable: {str(error) or 'connection lost'}"
            ) from None

    def _connect(self) -> httpx.AsyncClient:
        """Read the credentials and return a client. Blocks."""
        settings = self.settings
        try:
            token = Path(settings.token_path).read_text("ascii", "replace").strip()
        except OSError as error:
            raise KubernetesError(f"kubernetes_token_path: {error}") from None
        if not (token and token.isascii() and token.isprintable()):
            raise KubernetesError("kubernetes_token_path: the file must hold one token")
        try:
            tls = client_context(settings.ca_path)
        except OSError as error:
            raise KubernetesError(f"kubernetes_ca_path: {settings.ca_path}: {error}") from None
        return httpx.AsyncClient(
            base_url=settings.url,
            headers={"Authorization": f"Bearer {token}"},
            verify=tls,
            trust_env=False,
            timeout=httpx.Timeout(REQUEST_SECONDS, read=None),
        )


def _parse(data: bytes) -> Object:
    try:
        return dict(json.loads(data))
    except ValueError, TypeError, RecursionError:
        raise KubernetesError("the response is not JSON; check kubernetes_api_url") from None


def _refusal(status: int, body: bytes) -> KubernetesError:
    """Return the error for a failed response, naming any disruption budget that caused it."""
    try:
        failure = _parse(body)
        causes = (failure.get("details") or {}).get("causes", ())
        budgets = [
            cause["message"] for cause in causes if cause.get("reason") == "DisruptionBudget"
        ]
        return KubernetesError(" ".join([f"HTTP {status}: {failure['message']}", *budgets]), status)
    except KubernetesError, KeyError, TypeError, AttributeError:
        return KubernetesError(f"HTTP {status}", status)

"""A client for the query API of Prometheus and of compatible servers."""

import json
import re
import ssl
import time
from collections.abc import Iterator, Mapping
from typing import Any

import httpx

from esnode.base.inputs.errors import shortened
from esnode.base.tls import client_context
from esnode.power.recordings import RecordingError, SourceForbids, SourceUnreachable
from esnode.power.recordings.labels import normalized
from esnode.power.recordings.metrics import Labels

Series = tuple[Labels, list[tuple[int, float]]]

RESPONSE_BYTES_MAX = 64 << 20
_TIMEOUT = httpx.Timeout(130.0, connect=10.0)
"""Prometheus ends a query after two minutes."""
_RETRY_SECONDS = (1.0, 3.0, 9.0)
_BUSY_STATUSES = (429, 502, 503, 504)
# A period of this length is not split any further.
_SPLIT_MS_MIN = 1000
# The end of a URL that was copied from a browser or an API call: `/graph`, `/api/v1/query`.
_PASTED_SUFFIX = re.compile(r"/(graph|query|api/v1(/\w+)?)?/*$")
# Words in a server's error which suggest that a smaller query could succeed.
_LIMIT_ERROR = re.compile(r"too many|exceed|limit|timed out", re.IGNORECASE)
_VENDOR_PARAMETERS = {
    "max_source_resolution": "0s",
    "partial_response": "false",
    "deny_partial_response": "1",
}
"""Thanos would otherwise pick downsampled data by a query's step, so that a coarse query finds
periods that have no raw samples. Thanos and VictoriaMetrics would also leave out the nodes of a
store that is down.
"""


class _QueryTooLarge(RecordingError):
    """The server, or this client, refuses a query of this size."""


class PrometheusApi:
    """The query API of one server. Use it as a context manager.

    A request is retried while the server is busy, and a query that is too large for the server is
    split in halves. Every failure becomes a `RecordingError`, without credentials in its text.
    """

    def __init__(
        self,
        url: str,
        *,
        token: str = "",
        password: str = "",
        ca_path: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        """`url` may have a path prefix, and a user name for basic authentication."""
        try:
            parsed = httpx.URL(url.strip() if "://" in url else f"http://{url.strip()}")
        except httpx.InvalidURL:
            parsed = httpx.URL()
        if parsed.scheme not in ("http", "https") or not parsed.host:
            raise RecordingError("--prometheus needs a URL such as http://prometheus:9090")
        if password and not parsed.username:
            raise RecordingError("--password-file needs a user in the URL: https://USER@HOST")
        if token and parsed.username:
            raise RecordingError("use either --token-file or a user in the URL")
        if not (token.isascii() and token.isprintable()):
            raise RecordingError("--token-file must hold one line of ASCII text")
        try:
            context = client_context(ca_path)
        except OSError as error:
            reason = (
                "is not a PEM certificate" if isinstance(error, ssl.SSLError) else error.strerror
            )
            raise RecordingError(f"--ca-file {ca_path}: {reason}") from error
        base = f"{parsed.scheme}://{parsed.netloc.decode()}"
        self.url = base + _PASTED_SUFFIX.sub("", parsed.path)
        """Without credentials."""
        # The keys are the server's warnings; the dictionary serves as an ordered set.
        self.warnings: dict[str, None] = {}
        self._parameters = _VENDOR_PARAMETERS
        request_headers = dict(headers or {})
        if token:
            request_headers["Authorization"] = f"Bearer {token}"

        # Remember the secrets so that quoted server errors can omit them. A header's secret is its
        # last word, as in `Bearer TOKEN`.
        header_secrets = (value.rpartition(" ")[2] for value in request_headers.values())
        self._secrets = {password, parsed.password, *header_secrets}
        self._client = httpx.Client(
            auth=(parsed.username, password or parsed.password) if parsed.username else None,
            headers=request_headers,
            verify=context,
            timeout=_TIMEOUT,
            trust_env=False,
        )

    def __enter__(self) -> PrometheusApi:
        return self

    def __exit__(self, *_: object) -> None:
        self._client.close()

    def label_sets(self, selector: str, start_ms: int, end_ms: int) -> list[Labels]:
        """Return the labels of the series that match."""
        query = {"match[]": selector, "start": start_ms / 1000, "end": end_ms / 1000}
        return list(map(_labels, self._list("series", query, dict)))

    def _list(self, path: str, query: Mapping[str, Any], kind: type) -> list[Any]:
        data = self._request("GET", path, query) or []
        if not isinstance(data, list) or not all(isinstance(item, kind) for item in data):
            raise RecordingError(f"{self.url} returned a malformed list of series")
        return data

    def samples(self, selector: str, start_ms: int, end_ms: int) -> Iterator[Series]:
        """Yield the raw samples of a period, in several parts if the server's limits require it."""
        query = {"query": f"{selector}[{end_ms - start_ms}ms]", "time": end_ms / 1000}
        try:
            data = self._request("POST", "query", query)
        except _QueryTooLarge:
            if end_ms - start_ms <= _SPLIT_MS_MIN:
                raise
        else:
            yield from self._read_matrix(data)
            return
        middle_ms = (start_ms + end_ms) // 2
        yield from self.samples(selector, start_ms, middle_ms)
        yield from self.samples(selector, middle_ms, end_ms)

    def evaluate(
        self, expression: str, start_ms: int, end_ms: int, step_ms: int
    ) -> list[tuple[int, float]]:
        """Return the values of a single-series expression at each step that has one."""
        found = self.matrix(expression, start_ms, end_ms, step_ms)
        return [point for _, points in found for point in points]

    def instant(self, expression: str, at_ms: int) -> Iterator[Series]:
        """Yield an expression's series at one time."""
        query = {"query": expression, "time": at_ms / 1000}
        yield from self._read_matrix(self._request("POST", "query", query))

    def matrix(self, expression: str, start_ms: int, end_ms: int, step_ms: int) -> Iterator[Series]:
        """Yield an expression's series, in several parts if the server's limits require it."""
        query = {"start": start_ms / 1000, "end": end_ms / 1000, "step": step_ms / 1000}
        try:
            data = self._request("POST", "query_range", {"query": expression, **query})
        except _QueryTooLarge:
            if end_ms - start_ms < step_ms:
                raise
        else:
            yield from self._read_matrix(data)
            return
        # Split at a whole number of steps, so that both halves stay on the original grid.
        middle_ms = start_ms + (end_ms - start_ms) // step_ms // 2 * step_ms
        yield from self.matrix(expression, start_ms, middle_ms, step_ms)
        yield from self.matrix(expression, middle_ms + step_ms, end_ms, step_ms)

    def _read_matrix(self, data: Any) -> list[Series]:
        try:
            return [
                (
                    _labels(series["metric"]),
                    [(_time_ms(at), float(value)) for at, value in _points(series)],
                )
                for series in data["result"] or ()
            ]
        except (AttributeError, KeyError, OverflowError, TypeError, ValueError) as error:
            raise RecordingError(f"{self.url} returned a malformed query result") from error

    def _request(self, method: str, path: str, query: Mapping[str, Any]) -> Any:
        """Return the `data` of a successful response, or raise the error that fits."""
        status, location, document = self._send(method, path, query)
        if status == 400 and any(name in str(document) for name in self._parameters):
            self._parameters = {}  # most servers ignore a parameter that they do not know
            status, location, document = self._send(method, path, query)

        # Retry while the server is busy, but do not repeat a query that has timed out.
        for seconds in _RETRY_SECONDS:
            if status not in _BUSY_STATUSES or document.get("errorType") == "timeout":
                break
            time.sleep(seconds)
            status, location, document = self._send(method, path, query)
        if status == 200 and document.get("status") == "success":
            if isinstance(warnings := document.get("warnings"), list):
                self.warnings |= dict.fromkeys(map(self._quoted, warnings))
            return document.get("data")
        reason = self._quoted(document.get("error", ""))
        if status in (401, 403):
            reply = reason or self._quoted(document.get("message", ""))
            advice = "--token-file, --header, or a user in the URL with --password-file"
            if "org id" in reply.lower():
                advice = "--header 'X-Scope-OrgID: TENANT'"
            detail = f": {reply}" if reply else ""
            raise SourceForbids(f"{self.url} denied access (HTTP {status}{detail}); pass {advice}")

        # `bad_data` usually means a malformed query, but a server may also use it for an exceeded
        # limit.
        # VictoriaMetrics quotes the query before the cause, so search more than the short `reason`.
        # It answers 422 at each of its limits, whatever the words.
        error = str(document.get("error", ""))
        is_malformed = document.get("errorType") == "bad_data" and "exceed" not in error
        if status == 422 or (_LIMIT_ERROR.search(error) and not is_malformed):
            raise _QueryTooLarge(f"{self.url} refused even a small query: {reason}; use --select")
        if status in _BUSY_STATUSES:
            raise SourceUnreachable(f"{self.url} is unavailable (HTTP {status}); try again later")
        if reason:
            raise RecordingError(f"{self.url} rejected the query: {reason}")
        hint = f"it redirects to {location}" if location else "check the port and the path prefix"
        raise RecordingError(f"{self.url} is not a Prometheus API (HTTP {status}); {hint}")

    def _quoted(self, reply: object) -> str:
        """Return the server's message as one short line, without credentials that it echoed."""
        text = re.sub(r"\b(Basic|Bearer) \S{12,}", r"\1 ***", str(reply))
        for secret in filter(None, self._secrets):
            text = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", "***", text)
        return shortened(" ".join(text.split()), 300)

    def _send(
        self, method: str, path: str, query: Mapping[str, Any]
    ) -> tuple[int, str, dict[str, Any]]:
        """Return the status, the target of a redirect, and the body if it is a JSON object."""
        url = f"{self.url}/api/v1/{path}"
        body = bytearray()
        query = {**query, **self._parameters}
        form, parameters = (query, None) if method == "POST" else (None, query)
        try:
            with self._client.stream(method, url, data=form, params=parameters) as response:
                for chunk in response.iter_bytes():
                    body += chunk
                    if len(body) > RESPONSE_BYTES_MAX:
                        body.clear()
                        raise _QueryTooLarge(f"{self.url} returned over 64 MiB; use --select")
        except httpx.HTTPError as error:
            hint = "; pass --ca-file" if "CERTIFICATE_VERIFY_FAILED" in str(error) else ""
            reason = str(error) or type(error).__name__
            raise SourceUnreachable(f"cannot query {self.url}: {reason}{hint}") from error
        try:
            document = json.loads(body)
        except RecursionError, ValueError:
            # Keep a plain-text error, but not an HTML page.
            document = {} if b"<" in body else {"message": body[:65536].decode(errors="replace")}

        # An error message quotes the redirect's target, without its query string.
        location = shortened(response.headers.get("location", "").partition("?")[0], 200)
        return response.status_code, location, document if isinstance(document, dict) else {}


def _points(series: Any) -> Any:
    return [series["value"]] if "value" in series else series.get("values", ())


def _labels(metric: Any) -> Labels:
    return normalized({str(key): str(value) for key, value in metric.items()})


def _time_ms(seconds: float) -> int:
    if not 0 <= seconds < 1e10:
        raise ValueError(seconds)
    return round(1000 * seconds)

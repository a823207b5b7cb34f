"""Redfish client for BMCs and PDUs. It sends requests, and so credentials, only to its target.

Redfish is a REST API for hardware management, in which JSON *resources* link to each other by path.
A BMC is a server's management controller, and a PDU is a rack's power distribution unit.
"""

import functools
import json

import httpx

from cluster.power.meter import MeterState
from esnode.base.clock import monotonic_seconds
from esnode.base.http_deadline import DeadlineTransport
from esnode.drivers.meters.base import (
    MeterError,
    connection_error,
    lookup,
    make_point,
    reveal,
    tls_context,
)
from esnode.drivers.meters.currents.redfish import RedfishCurrentClient
from esnode.drivers.meters.redfish_resources import find_pdus, find_server, power_paths, watts_of
from esnode.drivers.meters.spec import MeterSpec, PointSpec, RedfishOptions
from esnode.model.readings.meters import Point

BODY_BYTES_MAX = 1 << 20
LINK_CHARACTERS_MAX = 256
REDIRECTS_MAX = 3
_ZERO_REASON = "the BMC reports 0 W: the server is off or has no power sensor"


class RedfishClient:
    """Discovers the power resources once, then polls them."""

    def __init__(self, spec: MeterSpec, options: RedfishOptions) -> None:
        self._spec = spec
        self._options = options
        self._origin = httpx.URL(f"{'https' if options.tls else 'http'}://{spec.target}")
        self._client: httpx.Client | None = None
        self._deadline = 0.0
        self._paths: list[str] = []

    def read(self) -> list[Point]:
        """Poll the device."""
        try:
            self._paths = self._paths or self._discover()
            readings = {path: watts_of(self._fetch(path)) for path in self._paths}
        except httpx.TimeoutException:
            raise TimeoutError from None
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            raise connection_error(error) from None
        # A configured path can be a spare supply or an outlet, for which 0 W is a real reading.
        is_whole_server = self._spec.role == "node" and not self._options.points
        if is_whole_server and all(watts == 0 for watts in readings.values()):
            return [make_point(PointSpec(address=path), None, _ZERO_REASON) for path in readings]
        return [make_point(PointSpec(address=path), watts) for path, watts in readings.items()]

    def close(self) -> None:
        """Close the connection."""
        client = self._client
        self._client = None
        if client is not None:
            client.close()

    def current_client(self) -> RedfishCurrentClient | None:
        """Return a client for a PDU's currents, with a connection of its own."""
        if self._spec.role == "node":
            return None
        second = RedfishClient(self._spec, self._options)
        paths = [point.address for point in self._options.points]
        return RedfishCurrentClient(paths, second._fetch, second.close)

    def _discover(self) -> list[str]:
        """Return the paths of the resources whose power values add up to the meter's draw."""
        fetch = functools.lru_cache(maxsize=8)(self._fetch)
        role = self._spec.role
        devices = [point.address for point in self._options.points]
        if not devices and role != "node":
            devices = find_pdus(fetch)
        if not devices and role in ("node", "sensor"):
            devices = [find_server(fetch)]
        if not devices:
            message = 'the service lists no PDU; set path, or role = "node" for a server'
            raise MeterError(MeterState.MISCONFIGURED, message)
        paths: list[str] = []
        for device in devices:
            device_paths = power_paths(fetch, device)
            if not device_paths:
                raise MeterError(MeterState.INVALID, f"{device} is missing or reports no power")
            paths += device_paths
        return list(dict.fromkeys(paths))

    def _connect(self) -> httpx.Client:
        options = self._options
        return httpx.Client(
            auth=(options.username, reveal(options.password)) if options.username else None,
            transport=DeadlineTransport(
                lambda: self._deadline - monotonic_seconds(),
                tls_context(options.tls) if options.tls else None,
            ),
            headers={"Accept": "application/json", "Accept-Encoding": "identity"},
            trust_env=False,
        )

    def _fetch(self, link: str) -> object:
        """Return a resource, or the part of it that a ``#/JSON/pointer`` names."""
        link, _, pointer = link.partition("#")
        return lookup(self._get(link), *filter(None, pointer.split("/")))

    def _get(self, link: str) -> object:
        self._client = self._client or self._connect()
        self._deadline = monotonic_seconds() + self._spec.timeout_seconds
        url = self._origin
        for _ in range(REDIRECTS_MAX + 1):
            url = _join(url, link)
            with self._client.stream("GET", url) as response:
                if not response.has_redirect_location:
                    return _decode(response)
                link = response.headers["location"]
        raise MeterError(MeterState.INVALID, "the service redirects in a loop")


def _join(base: httpx.URL, link: str) -> httpx.URL:
    if len(link) > LINK_CHARACTERS_MAX or not link.isprintable():
        raise MeterError(MeterState.INVALID, "the service returned a malformed link")
    url = base.join(link)
    if (url.scheme, url.netloc) != (base.scheme, base.netloc):
        message = "a link or redirect to another host was not followed; check the target"
        raise MeterError(MeterState.INVALID, message)
    return url


def _decode(response: httpx.Response) -> object:
    status = response.status_code
    if status in (401, 403):
        raise MeterError(MeterState.DENIED, f"HTTP {status}; check username and password")
    if status == 404:
        return None
    if status != 200:
        raise MeterError(MeterState.UNREACHABLE, f"the service returned HTTP {status}")
    body = bytearray()
    for chunk in response.iter_raw():
        body += chunk
        if len(body) > BODY_BYTES_MAX:
            raise MeterError(MeterState.INVALID, "the response is larger than 1 MiB")
    try:
        return json.loads(body)
    except ValueError, RecursionError:
        raise MeterError(MeterState.INVALID, "the response is not JSON") from None

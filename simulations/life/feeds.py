"""A rack's feeds, with PDUs that are noisy, coarse and late, and that lose polls."""

import random
from collections.abc import Callable, Sequence
from functools import cache
from math import inf
from types import SimpleNamespace

import trio

from esnode.drivers.meters.base import MeterError
from esnode.drivers.meters.spec import MeterSpec
from esnode.drivers.simulated.physics import chassis_power_watts
from esnode.model.readings.meters import Point
from simulations.life.cluster import Cluster
from simulations.life.sandbox import patch

NAMES = ("pdu-a", "pdu-b")
LOSS_RATIO = 0.01
TIMEOUT_SECONDS = 2.0
_PARTS = {"pdu-a": 0.45, "pdu-b": 0.55, "pdu-c": 0.5}
_WORKING = ("ok", "unreachable")
_NOISE_RATIO = 0.005
_STEP_WATTS = 10


class Feeds:
    """The feeds of one power domain."""

    def __init__(
        self, draw_watts: Callable[[], float], rng: random.Random, names: Sequence[str] = NAMES
    ) -> None:
        self.states = dict.fromkeys(names, "ok")
        """Otherwise lost: with a meter that reads zero (`lost`), or is `silent` or `stuck`.
        An `unreachable` meter is silent on a feed that works."""
        self.refresh_seconds = 1.0
        self.undeclared_watts = 0.0
        self._draw_watts = draw_watts
        self._rng = rng
        self._shown = dict.fromkeys(names, (-inf, 0.0))
        self._phases = {name: rng.random() for name in names}

    def read(self, name: str, now: float) -> float | None:
        """Return what a PDU shows, which it refreshes periodically; None for a timeout."""
        state = self.states[name]
        period = int(now / self.refresh_seconds + self._phases[name])
        if state in ("silent", "unreachable") or self._rng.random() < LOSS_RATIO:
            return None
        shown_period, _ = self._shown[name]
        if state != "stuck" and period != shown_period:
            working = sum(_PARTS[feed] for feed in self.states if self.states[feed] in _WORKING)
            total_watts = self._draw_watts() + self.undeclared_watts
            watts = total_watts * _PARTS[name] / working if state == "ok" else 0.0
            steps = round(watts * self._rng.gauss(1, _NOISE_RATIO) / _STEP_WATTS)
            self._shown[name] = period, steps * _STEP_WATTS
        _, shown_watts = self._shown[name]
        return shown_watts


def wire(life: Cluster, domain: str, names: Sequence[str] = NAMES) -> Feeds:
    """Give a rack, or a domain above racks, its feeds, and reload its agents with the meters."""
    wired = _install(life)
    servers = life.rack(domain)
    host = f"{domain.replace(':', '-')}.invalid"

    def draw_watts() -> float:
        powered = (server for server in life.rack(domain) if server.is_powered)
        return sum(chassis_power_watts(server.hardware.machine) for server in powered)

    tables = [
        {
            "id": name,
            "protocol": "snmp",
            "target": f"{name}.{host}",
            "preset": "apc",
            "role": "domain" if ":" in domain else "rack",
            "interval": "1s",
        }
        for name in names
    ]
    unmetered = (server for server in servers if not server.meter_tables)
    for server in unmetered:
        server.meter_tables = tables
        if server.agent:
            server.agent.power.deps.meters.configure(tables)
    return wired.setdefault(host, Feeds(draw_watts, random.Random(f"{life.seed}/{domain}"), names))


@cache
def _install(life: Cluster) -> dict[str, Feeds]:
    """Replace the protocol clients. Returns the feeds by the domain part of their host names."""
    wired: dict[str, Feeds] = {}

    def read(spec: MeterSpec) -> list[Point]:
        if (watts := wired[spec.host.partition(".")[2]].read(spec.id, life.now)) is None:
            raise TimeoutError
        return [Point(name="total", value=watts)]

    async def in_thread(poll: Callable[[], object]) -> object:
        result = poll()
        await trio.sleep(TIMEOUT_SECONDS if isinstance(result, MeterError) else 0.02)
        return result

    def make_client(spec: MeterSpec) -> SimpleNamespace:
        return SimpleNamespace(read=lambda: read(spec), close=lambda: None)

    patch("esnode.drivers.meters.meter:make_client", make_client)
    patch("esnode.drivers.meters.meter:_in_thread", in_thread)
    patch("esnode.drivers.meters.meter:NetworkMeter._close", lambda meter: None)
    return wired

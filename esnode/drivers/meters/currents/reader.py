"""Decides when a PDU is asked for its currents, and keeps the latest reading.

Currents have their own connection and thread, so a PDU that is slow to give them, or refuses them,
delays no reading of its watts.
"""

import contextlib
import math
import threading
from collections.abc import Callable

from esnode.drivers.meters.currents.base import CurrentClient
from esnode.model.readings.currents import LINES, CircuitCurrent, MeterCurrents

DISCOVERY_SECONDS = 600.0
"""How often the circuits are listed again, which finds a PDU that was added to a chain."""
RETRY_SECONDS = (0.0, 10.0, 30.0, 120.0, DISCOVERY_SECONDS)
"""The waits after consecutive polls without a current. One lost datagram costs only one poll."""


class CurrentReader:
    """The currents of one meter. `poll` and `close` block, and may run in any thread."""

    def __init__(self, client: CurrentClient, clock: Callable[[], float]) -> None:
        self._client = client
        self._clock = clock
        self._busy = threading.Lock()
        self._failure_count = 0
        self._retry_at = -math.inf
        self._discover_at = -math.inf
        self._latest: tuple[float, tuple[CircuitCurrent, ...]] = (-math.inf, ())
        """The time and result of the last poll that the PDU answered."""

    @property
    def is_due(self) -> bool:
        """Whether a poll may start."""
        return not self._busy.locked() and self._clock() >= self._retry_at

    def latest(self, max_age_seconds: float) -> MeterCurrents | None:
        """Return the latest reading, unless it is too old or has no current."""
        polled_at, circuits = self._latest
        age_seconds = self._clock() - polled_at
        if not circuits or age_seconds > max_age_seconds:
            return None
        return MeterCurrents(circuits=circuits, age_seconds=age_seconds)

    def poll(self) -> None:
        """Read the currents. Never raises."""
        with self._busy:
            # A panic in a Rust extension is not an Exception.
            with contextlib.suppress(BaseException):
                if self._read():
                    self._failure_count = 0
                    return
            self._disconnect()
            wait_seconds = RETRY_SECONDS[min(self._failure_count, len(RETRY_SECONDS) - 1)]
            self._failure_count += 1
            self._retry_at = self._clock() + wait_seconds
            if wait_seconds:
                self._discover_at = -math.inf

    def close(self) -> None:
        """Disconnect and forget the reading, after a running poll has ended."""
        with self._busy:
            self._latest = (-math.inf, ())
            self._disconnect()

    def _read(self) -> bool:
        """Return whether the PDU reported any current."""
        if self._clock() >= self._discover_at:
            self._client.discover()
            self._discover_at = self._clock() + DISCOVERY_SECONDS
        polled_at = self._clock()
        # Two series with the same labels would make Prometheus reject a whole scrape.
        unique = {(one.pdu, one.inlet, one.circuit): one for one in self._client.read_currents()}
        circuits = sorted(unique.values(), key=_position)
        has_current = any(one.amperes is not None for one in circuits)
        self._latest = (polled_at, tuple(circuits) if has_current else ())
        return has_current

    def _disconnect(self) -> None:
        with contextlib.suppress(Exception):
            self._client.close()


def _position(circuit: CircuitCurrent) -> tuple[int, float]:
    """Order a PDU's lines by inlet. Its banks follow, in their own order."""
    return circuit.pdu, (circuit.inlet or 0) if circuit.circuit in LINES else math.inf

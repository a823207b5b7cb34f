"""One configured meter: polls its protocol client in a thread and validates the values.

A *point* is one value on the device. A meter's draw is the sum of its power points, and is valid
only if all of them are known and recent. A device with the role ``sensor`` has no sum.
"""

import contextlib
import math
import threading
from collections.abc import Callable, Sequence

import trio

from cluster.base.structs import replace
from cluster.power.meter import METERED_ACCURACY_RATIO, MeterReading, MeterState
from esnode.base.clock import monotonic_seconds
from esnode.base.text import watts_text
from esnode.drivers.meters import spec as specs
from esnode.drivers.meters.base import Client, MeterError, connection_error
from esnode.drivers.meters.currents.base import OffersCurrents
from esnode.drivers.meters.currents.reader import CurrentReader
from esnode.model.readings.meters import MeterStatus, Point

POLL_TIMEOUTS = 5
"""A poll makes several requests, and is abandoned after this many times their timeout."""


def make_client(spec: specs.MeterSpec) -> Client:
    """Import a protocol's library and create its client."""
    match options := spec.options:
        case specs.SnmpOptions():
            from esnode.drivers.meters.snmp import SnmpClient

            return SnmpClient(spec, options)
        case specs.RedfishOptions():
            from esnode.drivers.meters.redfish import RedfishClient

            return RedfishClient(spec, options)
        case specs.ModbusOptions():
            from esnode.drivers.meters.modbus import ModbusClient

            return ModbusClient(spec, options)
        case specs.MqttOptions():
            from esnode.drivers.meters.mqtt import MqttClient

            return MqttClient(spec, options)
        case specs.Dnp3Options():
            from esnode.drivers.meters.dnp3 import Dnp3Client

            return Dnp3Client(spec, options)


class NetworkMeter:
    """A `cluster.power.meter.Meter` that keeps its latest values."""

    def __init__(
        self, spec: specs.MeterSpec, clock: Callable[[], float] = monotonic_seconds
    ) -> None:
        self.spec = spec
        self._clock = clock
        self._client: Client | None = None
        self._busy = threading.Lock()
        """Held while a thread uses the client, even an abandoned thread."""
        self._points: dict[str, Point] = {}
        self._polled_at = -math.inf
        self._currents: CurrentReader | None = None
        self._error: MeterError | None = MeterError(MeterState.PENDING, "not polled yet")

    @property
    def name(self) -> str:
        """The table's ID."""
        return self.spec.id

    async def read(self) -> MeterReading:
        """Poll the device. Never raises."""
        started_at = self._clock()
        # The result if the poll times out, or an abandoned one still holds the client.
        result: list[Point] | MeterError = self._describe(TimeoutError())
        if not self._busy.locked():
            with trio.move_on_after(POLL_TIMEOUTS * self.spec.timeout_seconds):
                result = await _in_thread(self._poll)
        if isinstance(result, MeterError):
            self._error = result
        else:
            self._store(result, started_at)
        status = self.status()
        return MeterReading(
            watts=status.watts,
            age_seconds=status.age_seconds or 0.0,
            accuracy_ratio=METERED_ACCURACY_RATIO,
            source=self.name,
            note=status.reason,
        )

    @property
    def is_polling(self) -> bool:
        """Whether a poll is running. One that `read` has abandoned goes on in its thread."""
        return self._busy.locked()

    @property
    def are_currents_due(self) -> bool:
        """Whether to call `read_currents` now. Only a device that has just answered is asked."""
        return self._error is None and self._currents is not None and self._currents.is_due

    async def read_currents(self) -> None:
        """Poll a PDU's line and bank currents, if they are due. Never raises, nor delays `read`.

        A poll that outlasts the deadline goes on in its thread, and no other starts meanwhile.
        """
        if self._currents is not None and self.are_currents_due:
            with trio.move_on_after(POLL_TIMEOUTS * self.spec.timeout_seconds):
                await _in_thread(self._currents.poll)

    def close(self) -> threading.Thread:
        """Disconnect in a thread, which first waits for a running poll."""
        self._error = MeterError(MeterState.PENDING, "not polled yet")
        thread = threading.Thread(target=self._close, daemon=True)
        thread.start()
        return thread

    def status(self) -> MeterStatus:
        """Return the latest result. Values outlive a lost connection until `max_age`."""
        spec = self.spec
        error = self._error
        elapsed = self._clock() - self._polled_at
        points = [_checked(spec, point, elapsed) for point in self._points.values()]
        status = _summarize(spec, points)
        if error is None or (
            error.state is MeterState.UNREACHABLE and status.state is MeterState.OK
        ):
            currents = self._currents.latest(spec.max_age_seconds) if self._currents else None
            return replace(status, currents=currents)
        return empty_status(spec, error.state, str(error))

    def _store(self, points: Sequence[Point], polled_at: float) -> None:
        # A linked PDU that loses its link vanishes from the table, but still draws power.
        reason = "no longer reported; if the unit was removed, reload the agent"
        vanished = {
            name: replace(point, value=None, reason=reason)
            for name, point in list(self._points.items())[: specs.POINTS_MAX]
            if self.spec.role != "sensor" and point.sensor_type == "power"
        }
        self._points = vanished | {point.name: point for point in points}
        self._polled_at = polled_at
        self._error = None

    def _poll(self) -> list[Point] | MeterError:
        with self._busy:
            try:
                self._client = self._client or self._make_clients()
                return self._client.read()
            except BaseException as error:  # a panic in a Rust extension is not an Exception
                failure = self._describe(error)
            if self._client is not None and failure.state is not MeterState.PENDING:
                with contextlib.suppress(Exception):  # it would stop the agent
                    self._client.close()
            return failure

    def _make_clients(self) -> Client:
        """Return the client for the watts, and set up the reader of currents if there are any."""
        client = make_client(self.spec)
        if isinstance(client, OffersCurrents) and (current_client := client.current_client()):
            self._currents = CurrentReader(current_client, self._clock)
        return client

    def _close(self) -> None:
        with self._busy:
            if self._client is not None:
                self._client.close()
        if self._currents is not None:
            self._currents.close()

    def _describe(self, error: BaseException) -> MeterError:
        protocol = self.spec.protocol
        match error:
            case MeterError():
                return MeterError(error.state, str(error))  # the traceback keeps sockets open
            case ImportError():
                message = f"the {protocol} library is missing; run pip install 'esnode[meters]'"
                if protocol == "snmp":
                    message += " with Python 3.14 on Linux, or use a system package"
                return MeterError(MeterState.MISCONFIGURED, message)
            case TimeoutError():
                message = f"no complete response within {self.spec.timeout_seconds:g} s"
                return MeterError(MeterState.UNREACHABLE, f"{message}; check target and timeout")
            case OSError():
                return connection_error(error)
            case _:
                message = f"the {protocol} client failed with {type(error).__name__}"
                return MeterError(MeterState.INVALID, f"{message}; report this as a bug")


async def _in_thread[Result](poll: Callable[[], Result]) -> Result:
    """Use a private limiter, so that hung meters cannot exhaust the shared thread pool."""
    return await trio.to_thread.run_sync(
        poll, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1)
    )


def empty_status(spec: specs.MeterSpec, state: MeterState, reason: str = "") -> MeterStatus:
    """Return a status without values."""
    return MeterStatus(
        id=spec.id,
        protocol=spec.protocol,
        role=spec.role,
        state=state,
        reason=reason,
        max_age_seconds=spec.max_age_seconds,
    )


def _checked(spec: specs.MeterSpec, point: Point, elapsed_seconds: float) -> Point:
    """Age a value, and drop it if it is stale or an impossible draw."""
    point = replace(point, age_seconds=point.age_seconds + elapsed_seconds)
    if point.value is None:
        return point
    if point.age_seconds > spec.max_age_seconds:
        reason = f"the value is older than max_age ({spec.max_age_seconds:g} s)"
    elif spec.role != "sensor" and point.sensor_type == "power" and point.value < 0:
        reason = "the value is negative"
    else:
        return point
    return replace(point, value=None, reason=reason)


def _summarize(spec: specs.MeterSpec, points: Sequence[Point]) -> MeterStatus:
    """Turn a meter's points into its status.

    A power meter needs all of its power points, and reports their sum. A sensor needs only one
    known value. If a needed value is unknown, the status is partial, invalid or stale, with that
    value's reason.
    """
    status = replace(empty_status(spec, MeterState.OK), points=tuple(points))
    is_sensor = spec.role == "sensor"
    needed = [point for point in points if is_sensor or point.sensor_type == "power"]
    known_points = [point for point in needed if point.value is not None]
    first_unknown = next((point for point in needed if point.value is None), None)
    if not needed:
        return replace(status, state=MeterState.INVALID, reason="the device returned no values")
    if first_unknown is not None and not (is_sensor and known_points):
        state = MeterState.PARTIAL if known_points else MeterState.INVALID
        if first_unknown.age_seconds > spec.max_age_seconds:
            state = MeterState.STALE
        return replace(status, state=state, reason=f"{first_unknown.name}: {first_unknown.reason}")

    status = replace(status, age_seconds=max(point.age_seconds for point in known_points))
    if is_sensor:
        return status
    watts = sum(point.value or 0.0 for point in known_points)
    if watts > spec.max_watts:
        reason = (
            f"the value is above max_watts ({watts_text(spec.max_watts)}); check its scale and type"
        )
        return replace(status, state=MeterState.INVALID, reason=reason)
    return replace(status, watts=watts)

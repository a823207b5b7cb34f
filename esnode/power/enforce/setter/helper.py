"""Both ends of the socket between an unprivileged agent and the root power helper.

The helper serves one connection at a time, in order of arrival. A request that timed out therefore
runs before any request of the next connection: a late raise cannot overwrite a newer reduction.
"""

import contextlib
import socket
import threading
from collections.abc import Callable
from typing import NoReturn

from cluster.base.structs import replace
from esnode.drivers.access import GpuAccess
from esnode.drivers.base import DriverUnavailable
from esnode.drivers.call_stats import NVML_CALLS, OWN
from esnode.drivers.calls import DeviceCalls
from esnode.power.enforce.setter.messages import LimitsRead, ListRanges, Reply, Request
from esnode.power.enforce.setter.remote import (
    DEADLINE_SECONDS,
    RemoteSetter,
    Setter,
    SetterUnavailable,
    serve_setter,
)

CLOSE_SECONDS = 2.0
"""How long either end waits for the helper to close its devices."""


def serve_helper(
    listener: socket.socket, setter: Setter, close_devices: Callable[[], None]
) -> NoReturn:
    """Serve agents forever. Devices are closed between connections; limits stay in place."""
    calls = DeviceCalls(CLOSE_SECONDS)
    while True:
        connection, _ = listener.accept()
        with connection:
            serve_setter(connection.recv, connection.sendall, _WithCallTotals(setter))
            calls.run({"close": close_devices})


class _WithCallTotals:
    """Adds the helper's NVML calls to each poll, for the agent's metrics."""

    def __init__(self, setter: Setter) -> None:
        self._setter = setter

    def ask(self, request: Request) -> Reply:
        reply = self._setter.ask(request)
        if isinstance(reply, LimitsRead) and (totals := NVML_CALLS.totals.get(OWN)):
            count, seconds = totals
            return replace(reply, driver_calls=(count, round(1000 * seconds)))
        return reply


class HelperClient:
    """A setter that connects to the helper on demand and reconnects after errors. Thread-safe."""

    def __init__(
        self, path: str, access: GpuAccess, *, deadline_seconds: float = DEADLINE_SECONDS
    ) -> None:
        self._path = path
        self._access = access
        self._deadline_seconds = deadline_seconds
        self._lock = threading.RLock()
        self._session: tuple[socket.socket, RemoteSetter] | None = None

    def ask(self, request: Request) -> Reply:
        """Send a request and wait for the reply.

        Raises:
            SetterUnavailable: the GPUs are released, or the request's outcome is unknown.
        """
        with self._lock:
            try:
                with self._access.admitted(self):
                    self._session = self._session or self._connect()
                    _, remote = self._session
                    reply = remote.ask(request)
            except DriverUnavailable as error:
                raise SetterUnavailable(str(error)) from None
            except SetterUnavailable as error:
                self._session = None
                raise SetterUnavailable(
                    f"{error}; check `systemctl status esnode-power.socket esnode-power`"
                ) from None
        if isinstance(reply, LimitsRead) and reply.driver_calls:
            count, milliseconds = reply.driver_calls
            NVML_CALLS.record_helper(count, milliseconds / 1000)
        return reply

    def release(self) -> None:
        """Disconnect, and wait until the helper has closed the GPUs."""
        with self._lock:
            if self._session is None:
                return
            connection, _ = self._session
            self._session = None
            with connection, contextlib.suppress(OSError):
                connection.settimeout(CLOSE_SECONDS)
                connection.shutdown(socket.SHUT_WR)
                connection.recv(1)  # returns when the helper hangs up, after closing its devices

    def _connect(self) -> tuple[socket.socket, RemoteSetter]:
        try:
            with socket.socket(socket.AF_UNIX) as attempt:
                attempt.settimeout(self._deadline_seconds)
                attempt.connect(self._path)
                connection = attempt.dup()  # leaving the block closes `attempt`
        except OSError as error:
            raise SetterUnavailable(
                f"cannot connect to the power helper at {self._path}: {error.strerror or error}"
            ) from None
        remote = RemoteSetter(connection, deadline_seconds=self._deadline_seconds)
        # Reopens the helper's devices, and keeps writes out of the backlog of a stopped helper.
        remote.ask(ListRanges())
        return connection, remote

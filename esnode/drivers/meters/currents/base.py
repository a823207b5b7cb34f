"""The interface of a client that reads currents, and the checks that such clients share."""

from typing import Protocol, runtime_checkable

from esnode.drivers.meters.base import number_of
from esnode.model.readings.currents import CircuitCurrent

CIRCUITS_MAX = 256
AMPERES_MAX = 10_000
"""A higher value is a placeholder, such as the largest unsigned integer."""


class CurrentClient(Protocol):
    """A blocking client with its own connection. It connects on demand, also after `close`."""

    def discover(self) -> None:
        """Find the PDU's circuits, with their ratings and lines."""
        ...

    def read_currents(self) -> list[CircuitCurrent]:
        """Read the circuits that `discover` found. Without any, send no request."""
        ...

    def close(self) -> None:
        """Close the connection, if any."""
        ...


@runtime_checkable
class OffersCurrents(Protocol):
    """A client of a protocol in which PDUs report currents."""

    def current_client(self) -> CurrentClient | None:
        """Return a new client for the device's currents, or None if the table reads no PDU."""
        ...


def amperes_of(raw: object, per_ampere: float = 1) -> float | None:
    """Scale a raw current. PDUs mark an unsupported one with a negative value."""
    number = None if isinstance(raw, bool) else number_of(raw)
    if number is None or not 0 <= number <= AMPERES_MAX * per_ampere:
        return None
    return number / per_ampere


def rating_of(raw: object, per_ampere: float = 1) -> float | None:
    """Scale a raw rating. A circuit without a breaker has 0."""
    return amperes_of(raw, per_ampere) or None

"""The transport interface for checkpoint downloads."""

from typing import Protocol


class CarryFailed(Exception):
    """A request failed; a retry may succeed."""


class CarryRefused(CarryFailed):
    """The source refused the request; the message ends with its reason."""


class Carrier(Protocol):
    """Sends checkpoint requests to the source node."""

    async def ask(self, question: bytes) -> tuple[bytes, ...]:
        """Send a request and return the response parts.

        Raises:
            CarryRefused: the source refused.
            CarryFailed: no response.
        """

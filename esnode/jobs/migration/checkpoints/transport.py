"""The transport interface for checkpoint downloads."""

from typing import Protocol

from esnode.jobs.migration.checkpoints.requests import CheckpointRequest


class TransferFailed(Exception):
    """A request failed; a retry may succeed."""


class TransferRefused(TransferFailed):
    """The source refused the request; the message ends with its reason."""


class CheckpointTransport(Protocol):
    """Sends checkpoint requests to the source node."""

    async def ask(self, question: CheckpointRequest) -> tuple[bytes, ...]:
        """Send a request and return the response parts.

        Raises:
            TransferRefused: the source refused.
            TransferFailed: no response.
        """

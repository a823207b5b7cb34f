"""A transfer's way to the other node: one question, the bytes of its answer.

Its own file because a transfer must not know how nodes are asked, only how that can fail.
"""

from typing import Protocol


class CarryFailed(Exception):
    """There was no answer; one line says where and why. Another try may go well."""


class CarryRefused(CarryFailed):
    """The other side says no; the line ends with its own words."""


class Carrier(Protocol):
    """Asks the giver."""

    async def ask(self, question: bytes) -> tuple[bytes, ...]:
        """The parts of the answer.

        Raises:
            CarryRefused: the other side says no.
            CarryFailed: there is none.
        """

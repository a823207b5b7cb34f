"""The currents that a PDU measures on its input lines and its banks.

A *bank* is a group of outlets behind one breaker. One meter can be a daisy chain of several PDUs,
and one PDU can have several *inlets*, each with its own lines.
"""

from cluster.base.structs import dataclass

LINES = ("l1", "l2", "l3")
NEUTRAL = "n"


def bank_name(number: int) -> str:
    """Return the circuit name of a PDU's bank."""
    return f"bank{number}"


@dataclass(frozen=True, slots=True, kw_only=True)
class CircuitCurrent:
    """One input line or bank."""

    circuit: str
    """``l1`` to ``l3``, or ``bank1`` and so on. Banks are numbered through all inlets of a PDU."""
    pdu: int = 1
    """The PDU's number in its daisy chain, from 1."""
    inlet: int | None = 1
    """From 1; None for a bank whose PDU has several inlets and does not say which feeds it."""
    amperes: float | None = None
    """None if the PDU marks the value as unsupported or unavailable."""
    rating_amperes: float | None = None
    """As reported. Some PDUs give the breaker's rating, and others the continuous 80% of it."""
    lines: tuple[str, ...] = ()
    """A bank's two conductors, such as ``("l1", "l2")`` or ``("l3", "n")``; empty if unknown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MeterCurrents:
    """One reading of all circuits of a meter: by PDU, with the lines before the banks."""

    circuits: tuple[CircuitCurrent, ...]
    age_seconds: float = 0.0

    def line(self, name: str, *, pdu: int = 1, inlet: int = 1) -> CircuitCurrent | None:
        """Return an input line, or None if the meter does not list it."""
        matches = (one for one in self.circuits if (one.pdu, one.inlet) == (pdu, inlet))
        return next((one for one in matches if one.circuit == name), None)

    def bank(self, number: int, *, pdu: int = 1) -> CircuitCurrent | None:
        """Return a bank, or None if the meter does not list it."""
        matches = (one for one in self.circuits if one.pdu == pdu)
        return next((one for one in matches if one.circuit == bank_name(number)), None)

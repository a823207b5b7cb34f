"""The measured currents of a rack in the power document."""

from typing import TypedDict


class CircuitCurrentStatus(TypedDict):
    """One line or bank of a PDU, with the ratings that the site states."""

    circuit: str
    """`l1` to `l3`, or `bank1` and so on. In a daisy chain, `pdu2.` and the like precede that."""
    amperes: float | None
    continuous_amperes: float | None
    rating_amperes: float | None


class MeterCurrentsStatus(TypedDict):
    """The currents of one of the rack's meters."""

    meter: str
    pdu: str | None
    """The stated PDU that it measures: empty if that has no name, and null without a match."""
    age_seconds: float | None
    reason: str
    """Why the currents are unknown; otherwise empty."""
    problem: str
    """Why some currents are compared only with their ratings, and not with the wiring."""
    circuits: list[CircuitCurrentStatus]

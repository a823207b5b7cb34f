"""Words for a rack's measured currents, shared by the CLI and the web view."""

from esnode.base.text import UNKNOWN
from esnode.model.documents.currents import CircuitCurrentStatus, MeterCurrentsStatus


def amperes_text(amperes: float | None) -> str:
    """Format a current or a rating."""
    return UNKNOWN if amperes is None else f"{amperes:.1f} A"


def current_state(circuit: CircuitCurrentStatus) -> tuple[str, str]:
    """Return a level, and the current in words against its ratings."""
    amperes = circuit["amperes"]
    continuous = circuit["continuous_amperes"]
    rating = circuit["rating_amperes"]
    if amperes is None:
        return "info", "unknown"
    if not (continuous and rating):
        return "info", "no rating stated"
    if amperes > rating:
        return "critical", "above its rating"
    return "warning" if amperes > continuous else "ok", f"{amperes / continuous:.0%} of continuous"


def meter_title(meter: MeterCurrentsStatus) -> str:
    """Name a meter, and its stated PDU if that has another name."""
    pdu = meter["pdu"]
    return f"{meter['meter']} (PDU {pdu})" if pdu and pdu != meter["meter"] else meter["meter"]


def meter_notes(meter: MeterCurrentsStatus) -> list[str]:
    """Say why a meter's currents are unknown, or are not checked against the wiring."""
    notes = [f"unknown: {meter['reason']}"] if meter["reason"] else []
    if meter["problem"]:
        notes.append(f"compared with the ratings only: {meter['problem']}")
    return notes

"""Renders the line and bank currents of one meter."""

from typing import Literal

from esnode.model.documents.currents import MeterCurrentsStatus
from esnode.model.documents.meters import MeterCircuit, MeterCircuits
from esnode.views.text.cluster_text import cell_text
from esnode.views.text.power.currents import amperes_text, current_state, meter_notes, meter_title
from esnode.views.text.tables.table import TableStyle
from esnode.views.text.text import table

_Place = Literal["pdu", "inlet"]
_PLACES: tuple[_Place, ...] = ("pdu", "inlet")


def current_lines(currents: MeterCircuits | None) -> list[str]:
    """Render one line for each circuit. PDUs and inlets are named only if there are several."""
    circuits = currents["circuits"] if currents else ()
    places = [key for key in _PLACES if any((one[key] or 1) > 1 for one in circuits)]
    names = [_name(circuit, places) for circuit in circuits]
    width = max(map(len, names), default=0)
    return [f"{name:{width}}  {_reading(one)}" for name, one in zip(names, circuits, strict=True)]


def stated_current_lines(meter: MeterCurrentsStatus, style: TableStyle) -> list[str]:
    """Render a rack meter's currents against the ratings that the site states."""
    rows = []
    for one in meter["circuits"]:
        level, state = current_state(one)
        figures = (one["amperes"], one["continuous_amperes"], one["rating_amperes"])
        painted = state if level in ("ok", "info") else style.paint(state, level)
        rows.append(((one["circuit"], *map(amperes_text, figures)), painted))
    lines = [f" currents of {cell_text(meter_title(meter))}"]
    if rows:
        header = ("CIRCUIT", "CURRENT", "CONTINUOUS", "RATING")
        text = table(header, [cells for cells, _ in rows], right=(1, 2, 3))
        states = ("", *(state for _, state in rows))
        lines += (
            f"  {line}  {state}".rstrip()
            for line, state in zip(text.splitlines(), states, strict=True)
        )
    return [*lines, *(f"  {cell_text(note)}" for note in meter_notes(meter))]


def _name(circuit: MeterCircuit, places: list[_Place]) -> str:
    words = [f"{key} {circuit[key]}" for key in places if circuit[key]]
    words.append(circuit["circuit"])
    if circuit["lines"]:
        words.append(f"({'-'.join(circuit['lines'])})")
    return cell_text(" ".join(words))


def _reading(circuit: MeterCircuit) -> str:
    amperes = amperes_text(circuit["amperes"])
    rating = circuit["rating_amperes"]
    return f"{amperes:>7}" + (f"  rated {rating:g} A" if rating else "")

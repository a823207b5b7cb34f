"""Renders the candidate nodes for a job and their scores.

A node's score is a weighted sum of *terms*, such as efficiency. Each term has a `raw` value and a
`unit`. A node that cannot take the job has a `reason` instead.
"""

from collections.abc import Sequence

from esnode.base.text import UNKNOWN
from esnode.model.documents.jobs import ScoreValue
from esnode.model.documents.migrations import MigrationOption, MigrationOptions
from esnode.views.text.text import table

_NAMES = {
    "work per watt": "efficiency",
    "stranded": "fragmentation",
    "to be moved": "data to copy",
    "data here": "data already there",
    "flaps": "recent outages",
}
"""The displayed names of the terms whose names in JSON are unclear."""
_UNITS = {"H100": "x an H100", "H100/kW": "H100-equivalents/kW"}


def options_text(document: MigrationOptions) -> str:
    """Render the result of a migration dry run."""
    lines = []
    if document["why_not"]:
        lines.append(f"the job would not be migrated: {document['why_not']}")
    if effect := document.get("effect"):
        lines.append(f"effect on the job: {effect}")
    if not document["options"]:
        return "\n".join([*lines, "no other node that accepts jobs responded"])
    return "\n".join([*lines, places_table(document["options"])])


def places_table(options: Sequence[MigrationOption]) -> str:
    """Render one row per candidate node."""
    rows = [
        (
            option["name"] + (" (here)" if option["is_own"] else ""),
            UNKNOWN if option["score"] is None else f"{option['score']:.2f}",
            option["reason"] or "eligible: " + _terms(option["terms"]),
        )
        for option in options
    ]
    return table(("NODE", "SCORE", "REASON"), rows, right=(1,))


def _terms(terms: Sequence[ScoreValue]) -> str:
    known = [term for term in terms if term["raw"] is not None and term["weight"]]
    return ", ".join(f"{term_name(term)} {term_value(term)}" for term in known)


def term_name(term: ScoreValue) -> str:
    """Return the name of a score term for display."""
    return _NAMES.get(term["term"], str(term["term"]))


def term_value(term: ScoreValue) -> str:
    """Format the raw value of a score term."""
    raw = term["raw"]
    unit = term["unit"]
    if raw is None:
        return UNKNOWN
    # The "stranded" term is the change in free GPUs of partly used NVLink islands.
    change = " fewer" if term["term"] == "stranded" and raw < 0 else ""
    raw = abs(raw) if change else raw
    unit = "GPU" if unit == "GPUs" and raw == 1 else _UNITS.get(unit, unit)
    figure = f"{raw:,.0f}" if abs(raw) >= 100 else f"{raw:.3g}"
    return f"{figure} {unit}".rstrip() + change

"""Which nodes could take a job, and how good each is for it, as a table.

Its own file because whoever sends a job asks it before, and whoever looks for a job afterwards.
"""

from collections.abc import Sequence
from typing import Any

from esnode.cli.shared.text import UNKNOWN, table


def options_text(document: dict[str, Any]) -> str:
    """What was found when a place was looked for."""
    lines = []
    if document["why_not"]:
        lines.append(f"it would not be moved: {document['why_not']}")
    if not document["options"]:
        return "\n".join([*lines, "no other node that takes jobs answers"])
    return "\n".join([*lines, places_table(document["options"])])


def places_table(options: Sequence[dict[str, Any]]) -> str:
    """One line for each node, the best first."""
    rows = [
        (
            one["name"] + (" (here)" if one["is_own"] else ""),
            UNKNOWN if one["score"] is None else f"{one['score']:.2f}",
            one["reason"] or "has a place: " + _terms(one["terms"]),
        )
        for one in options
    ]
    return table(("NODE", "SCORE", "WHY"), rows, right=(1,))


def _terms(terms: list[dict[str, Any]]) -> str:
    known = [one for one in terms if one["raw"] is not None and one["weight"]]
    return ", ".join(f"{one['term']} {term_value(one)}" for one in known)


def term_value(one: dict[str, Any]) -> str:
    """What was measured for one term of a score."""
    raw, unit = one["raw"], one["unit"]
    if raw is None:
        return UNKNOWN
    # Of GPUs that are left alone in a part-used island the change is counted.
    change = " fewer" if one["term"] == "stranded" and raw < 0 else ""
    raw = abs(raw) if change else raw
    unit = "GPU" if unit == "GPUs" and raw == 1 else unit
    figure = f"{raw:,.0f}" if abs(raw) >= 100 else f"{raw:.3g}"
    return f"{figure} {unit}".rstrip() + change

"""Fits a large site on about one screen: equal problems share a line, and healthy parts fold."""

import re
from collections.abc import Iterable, Iterator, Sequence

from esnode.base.inputs.ranges import range_list
from esnode.base.text import short_duration
from esnode.model.documents.cluster import ClusterStatus, ClusterWarning
from esnode.views.text.cluster_text import cell_text

ROWS_MAX = 40
"""A table with more rows is folded."""
TROUBLED_MAX = 10
"""The most troubled rows that a folded table shows."""
RUNS_MAX = 128
"""The most name ranges, such as `r[01-03]`, in one list of names."""
_WORDINGS_MAX = 3
"""The most distinct messages that are shown for one warning code."""


def generic(text: str, subject: str) -> str:
    """Replace the subject of a message with NAME."""
    if not subject or subject not in text:
        return text
    return re.sub(rf"(?<![\w-]){re.escape(subject)}(?![\w-])", "NAME", text)


def folded_warnings(
    warnings: Iterable[ClusterWarning], runs_max: int = RUNS_MAX
) -> Iterator[ClusterWarning]:
    """Merge the warnings that differ only in their subject, and cut each code to a few lines."""
    # Group by severity and code, and then by the text without its subject.
    wordings_by_code: dict[tuple[str, str], dict[str, list[ClusterWarning]]] = {}
    for warning in warnings:
        wordings = wordings_by_code.setdefault((warning["severity"], warning["code"]), {})
        wordings.setdefault(generic(warning["text"], warning["subject"]), []).append(warning)
    for (_, code), wordings in wordings_by_code.items():
        groups = list(wordings.items())
        # The wordings beyond `_WORDINGS_MAX` become one line.
        if further_warnings := [
            warning for _, group in groups[_WORDINGS_MAX:] for warning in group
        ]:
            groups[_WORDINGS_MAX:] = [
                (f"also {code}; see `esnode cluster alerts`", further_warnings)
            ]
        for text, group in groups:
            subject = range_list((warning["subject"] for warning in group), runs_max)
            oldest = max(group, key=lambda warning: warning["since_seconds"] or 0)
            if len(group) == 1:
                yield oldest
            else:
                yield {**oldest, "subject": subject, "text": text}


def names_line(label: str, names: Sequence[str], runs_max: int = 8) -> str:
    """Return, for example, "healthy racks (3): r[01-03]"; empty without names."""
    if not names:
        return ""
    return f"{label} ({len(names):,}): {range_list(map(cell_text, names), runs_max)}"


def summaries_note(cluster: ClusterStatus) -> str:
    """Say which part of a cluster status was not read from the nodes; empty if all was."""
    if not (names := set(cluster.get("summarized_racks") or ())):
        return ""
    age = max(rack["age_seconds"] or 0 for rack in cluster["racks"] if rack["id"] in names)
    return (
        f"{len(names):,} racks report no problem and were not asked; their figures are up to "
        f"{short_duration(age)} old."
    )

"""Severities of rack power states."""

GRADE_WORDS = {"A": "healthy", "B": "healthy", "C": "critical"}
STATE_WORDS = {
    "enforcing": "ok", "not enforcing": "critical", "static": "ok", "off": "ok", "empty": "ok",
    "missing": "critical", "silent": "warning", "unread": "warning", "refusing": "critical",
    "quarantined": "critical", "closing": "warning", "parked": "warning",
}  # fmt: skip
"""Colour class of each state."""

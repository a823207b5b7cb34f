"""Reads a number of phases as a nameplate gives it."""

import re

_PHASE_COUNT = re.compile(r"([13])(?:\.0|[- ]?(?:ph|phases?|[~\u00f8\u03c6]))", re.IGNORECASE)


def phase_count_text(text: str) -> str:
    """Return the digit of ``3PH`` or ``1-phase``, and any other text without its outer spaces."""
    match = _PHASE_COUNT.fullmatch(text.strip())
    return match[1] if match else text.strip()

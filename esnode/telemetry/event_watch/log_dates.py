"""Parse log line timestamps."""

import time
from datetime import datetime

_AHEAD_SECONDS = 86400.0
"""Tolerance for clock and time zone skew; later dates belong to the previous year."""


def read_date(text: str, now: float) -> float | None:
    """Parse an RFC 3339, RFC 3164 or ``dmesg -T`` date into Unix time.

    RFC 3164 has no year, so the latest matching date up to `now` (Unix time) is used. The default
    time zone is local.
    """
    try:
        return datetime.fromisoformat(text.replace(",", ".")).timestamp()
    except (ValueError, OverflowError):
        pass
    year = time.localtime(now).tm_year
    for dated, form in (
        (text, "%a %b %d %H:%M:%S %Y"),
        (f"{year} {text}", "%Y %b %d %H:%M:%S"),
        (f"{year - 1} {text}", "%Y %b %d %H:%M:%S"),
    ):
        try:
            seconds = time.mktime(time.strptime(dated, form))
        except (ValueError, OverflowError):
            continue
        if seconds <= now + _AHEAD_SECONDS:
            return seconds
    return None

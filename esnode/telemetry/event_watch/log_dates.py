"""Dates as they stand before lines of a log, as Unix time.

Its own file because three programs write three forms, and none says which.
"""

import time
from datetime import datetime

_AHEAD_SECONDS = 86400.0
"""A clock or a zone may be ahead of ours by less; what is later was a year ago."""


def read_date(text: str, now: float) -> float | None:
    """The Unix time of a date by the forms of RFC 3339, RFC 3164 and ``dmesg -T``.

    RFC 3164 has no year ("Nov  1 12:00:00"): it is the latest such date that is not in the future.
    Where no zone stands it is that of this process. `now` is Unix time.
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

"""Formats times in the reader's time zone, which the page's script names in a cookie."""

import re
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

from esnode.base.clock import unix_seconds

_COOKIE = re.compile(r"(?:^|;)\s*esnode_zone=([\w+/-]{0,64}:-?\d{1,3})\s*(?:;|$)", re.ASCII)
"""The value is the zone's name and its present offset in minutes: ``Europe/Berlin:60``."""
_UTC_TIME = re.compile(r"\b\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ\b", re.ASCII)
_WEEKDAY_SECONDS = 6 * 86_400
"""Within this time, a weekday names only one date."""


def zone_of_cookies(header: str) -> str:
    """Return the cookie's value; empty if it is missing or invalid."""
    match = _COOKIE.search(header)
    return match[1] if match else ""


class LocalClock:
    """The reader's time zone; UTC if it is unknown. Creating a clock can read a file."""

    def __init__(self, cookie: str) -> None:
        self.zone = _load_zone(cookie)
        self._now = datetime.fromtimestamp(unix_seconds(), self.zone)

    @property
    def name(self) -> str:
        """The zone's abbreviation or offset, such as ``CET`` or ``UTC+05:30``."""
        name = self._now.tzname() or "UTC"
        return f"UTC{name}" if name[0] in "+-" else name

    def text(self, moment: float | str | None, *, with_seconds: bool = False) -> str | None:
        """Format a Unix time or an ISO 8601 text, with only as much of the date as is needed."""
        if moment is None:
            return None
        try:
            at = datetime.fromisoformat(moment).timestamp() if isinstance(moment, str) else moment
            local = datetime.fromtimestamp(at, self.zone)
        except ValueError, OverflowError, OSError:  # a peer's clock can be anywhere
            return None
        time = f"{local:%H:%M:%S}" if with_seconds else f"{local:%H:%M}"
        if local.date() == self._now.date():
            return time
        is_near = abs(at - self._now.timestamp()) < _WEEKDAY_SECONDS
        return f"{local:%a} {time}" if is_near else f"{local:%Y-%m-%d} {time}"

    def with_local_times(self, message: str) -> str:
        """Rewrite the UTC times in a message, which the agents word without knowing the reader."""

        def local(match: re.Match[str]) -> str:
            return self.text(match[0], with_seconds=not match[0].endswith(":00Z")) or match[0]

        return _UTC_TIME.sub(local, message)


def _load_zone(cookie: str) -> tzinfo:
    name, _, offset_minutes = cookie.rpartition(":")
    if not cookie:
        return UTC
    try:
        return ZoneInfo(name)
    except KeyError, ValueError, OSError:  # containers and Windows often lack the zone database
        return timezone(timedelta(minutes=int(offset_minutes)))

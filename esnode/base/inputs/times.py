"""Parses points in time. A time of day needs a zone, because nodes and people differ in theirs."""

import os
import re
import zoneinfo
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from typing import NamedTuple

from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.quantities import parse_seconds

_HOST_ZONES = "/usr/share/zoneinfo"
"""A bundled or conda Python does not search here. The host's zones get updates, so they come
before those of the `tzdata` package."""
# An optional date, a time of day, and an optional zone: `2027-01-15T17:00Z`, `5pm Asia/Tokyo`. An
# hour without minutes needs `am` or `pm`.
_TIME = re.compile(
    r"(?:(?P<date>\d{4}-\d\d-\d\d)[T ]\s*)?"
    r"(?P<hour>\d\d?)(?::(?P<minute>\d\d)(?::(?P<second>\d\d)(?:\.\d+)?)?|(?=\s*[ap]m\b))"
    r"\s*(?:(?P<half>[ap])m\b)?\s*\[?(?P<zone>[^\s\]]*)\]?",
    re.IGNORECASE | re.ASCII,
)
# An offset from UTC: `+01:00`, `-0530`, `UTC+2`.
_OFFSET = re.compile(r"(?:UTC|GMT)?([+-])(0?\d|1[0-4])(?::?([0-5]\d))?", re.IGNORECASE | re.ASCII)
_CHARACTERS_MAX = 80
_AHEAD_SECONDS_MAX = 3650 * 86_400
_ZONES = "Z, an offset such as +01:00, or a name such as Europe/Berlin"
_EXAMPLES = "'17:00 Europe/Berlin', 2027-01-15T17:00Z or +30m"


class ZonedTime(NamedTuple):
    """A time of day in a zone, with a date unless any day was meant."""

    clock: time
    zone: tzinfo
    day: date | None = None

    def on(self, day: date, *, strict: bool = True) -> int:
        """Return the Unix time on a day. Unless `strict`, a clock change does not raise."""
        moment = datetime.combine(day, self.clock, self.zone)
        # The two folds differ only for a time that a clock change repeats or skips.
        first = moment.timestamp()
        second = moment.replace(fold=1).timestamp()
        if strict and first != second:
            problem = "occurs twice" if first < second else "does not exist"
            raise BadValue(
                f"{problem} on {day} in {self.zone}, because the clocks change; give the offset "
                f"from UTC, e.g. {moment.isoformat(timespec='minutes')}"
            )
        return int(first)


def parse_time(text: str, now_unix_seconds: int, zone: tzinfo | None = None) -> ZonedTime:
    """Parse ``2027-01-15T17:00Z``, ``5pm America/Chicago``, ``now`` or a delay such as ``+30m``.

    `zone` applies if the text has none.
    """
    text = " ".join(text.split())
    match = _TIME.fullmatch(text) if len(text) <= _CHARACTERS_MAX else None
    if match is None:
        # Not a time of day, so it must be `now` or a delay.
        moment = datetime.fromtimestamp(now_unix_seconds + _delay_seconds(text), UTC)
        return ZonedTime(moment.time(), UTC, moment.date())
    hour = int(match["hour"])
    try:
        if match["half"]:
            # `%I` rejects an hour outside 1 to 12.
            hour = datetime.strptime(f"{hour} +0000", "%I %z").hour % 12
            if match["half"].lower() == "p":
                hour += 12
        clock = time(hour, int(match["minute"] or 0), int(match["second"] or 0))
        day = date.fromisoformat(match["date"]) if match["date"] else None
    except ValueError:
        raise BadValue(f"is not a valid date or time; write e.g. {_EXAMPLES}") from None
    if day is not None and not 2000 <= day.year < 3000:
        raise BadValue("is not in this millennium; check the year")
    zone = _parse_zone(match["zone"]) if match["zone"] else zone
    if zone is None:
        raise BadValue(f"is ambiguous without a time zone; add {_ZONES}")
    return ZonedTime(clock, zone, day)


def _delay_seconds(text: str) -> int:
    if text.lower() == "now":
        return 0
    try:
        seconds = parse_seconds(re.sub(r"(?i)^(\+|in |now ?\+) ?", "", text))
    except BadValue:
        raise BadValue(f"is not a time; write e.g. {_EXAMPLES}") from None
    if seconds > _AHEAD_SECONDS_MAX:
        raise BadValue("is more than ten years ahead")
    return int(seconds)


def _parse_zone(text: str) -> tzinfo:
    """Parse UTC, an offset, or an IANA name in any case. Abbreviations are ambiguous, and
    refused.
    """
    if text.upper() in ("Z", "UTC", "GMT"):
        return UTC
    if match := _OFFSET.fullmatch(text):
        sign, hours, minutes = match.groups()
        offset = timedelta(hours=int(hours), minutes=int(minutes or 0))
        return timezone(offset if sign == "+" else -offset)
    if "/" not in text:
        raise BadValue(f"has an ambiguous or unknown time zone; write {_ZONES}")
    if _HOST_ZONES not in zoneinfo.TZPATH and "PYTHONTZPATH" not in os.environ:
        zoneinfo.reset_tzpath((_HOST_ZONES, *zoneinfo.TZPATH))
    names = zoneinfo.available_timezones()
    name = next((name for name in names if name.lower() == text.lower()), None)
    if name is None:
        raise BadValue(f"has a time zone that this machine does not know; write {_ZONES}")
    return zoneinfo.ZoneInfo(name)

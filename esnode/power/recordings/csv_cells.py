"""Reads the cells of CSV files from nvidia-smi, Grafana and spreadsheets."""

import csv
import math
import re
from datetime import UTC, datetime
from functools import lru_cache, partial

from esnode.base.inputs.errors import BadValue

_DELIMITERS = ",;\t|"
# The ways in which tools write a missing value, including an empty cell and `[N/A]`.
_MISSING = re.compile(
    r"|-+|null|undefined|nan|none|#?n/?a|no data|\[.*\]|err!|not supported|[+-]?inf", re.IGNORECASE
)
# A number with a decimal point or comma, then an optional `k` and an optional unit.
_WATTS = re.compile(r"(-?[0-9]+(?:[.,][0-9]+)?(?:[eE][+-]?[0-9]+)?)\s*(k?)(?:w|watts?)?", re.I)
_THOUSANDS = re.compile(r"[1-3],[0-9]{3}\b")
"""Matches `1,200`. No GPU draws less than 4 W, so this comma separates thousands, not decimals."""
_DAY_FIRST = re.compile(r"(\d\d?)\.(\d\d?)\.(\d{4})")
_YEAR_FIRST = re.compile(r"(\d{4})[/.-](\d\d?)[/.-](\d\d?)")
_CLOCK = re.compile(r"(?<=[ T])(\d\d?)(:\d\d(?::\d\d(?:[.,]\d+)?)?) ?([AP]M)?", re.IGNORECASE)
# A number counts as Unix seconds if it lies between the years 2001 and 2286.
_SECONDS_MIN = 1e9
_SECONDS_MAX = 1e10
_reader = partial(csv.reader, skipinitialspace=True)


class AmbiguousDate(BadValue):
    """A date can be read with the day or the month first."""


def parse_cell_watts(text: str) -> float:
    """Parse ``312.45 W``, ``312,45`` or ``1.2 kW``. A missing value is NaN."""
    if _MISSING.fullmatch(text):
        return math.nan
    if "k" not in text.lower() and _THOUSANDS.match(text):
        text = text.replace(",", "", 1)
    if (found := _WATTS.fullmatch(text)) is None:
        raise BadValue("is not a power; expected watts, such as 312.5 W")
    return float(found[1].replace(",", ".")) * (1000 if found[2] else 1)


@lru_cache(maxsize=256)
def parse_cell_time(text: str) -> int:
    """Return Unix milliseconds. A time without a zone counts as UTC."""
    if re.fullmatch(r"([0-9]{10,13}|[0-9]{16}|[0-9]{19})(\.[0-9]+)?", text):
        seconds = float(text)
        # The number may be in milliseconds, microseconds or nanoseconds.
        while seconds >= _SECONDS_MAX:
            seconds /= 1000
        if seconds >= _SECONDS_MIN:
            return round(1000 * seconds)
    if found := re.match(r"(\d\d?)[/-](\d\d?)[/-](\d{4})", text):
        # The order is clear if one number is no month, or if both are equal.
        month, day = sorted((int(found[1]), int(found[2])))
        if day > 12 or day == month:
            text = f"{found[3]}-{month}-{day}{text[found.end() :]}"
    if re.match(r"\d\d?[/-]\d\d?[/-]\d\d", text):
        raise AmbiguousDate(
            "is ambiguous (day or month first); export times as 2026-11-30 12:00:00"
        )
    iso = _DAY_FIRST.sub(r"\3-\2-\1", text.removesuffix(" UTC"))
    iso = _YEAR_FIRST.sub(lambda day: f"{day[1]}-{day[2]:0>2}-{day[3]:0>2}", iso, count=1)
    try:
        moment = datetime.fromisoformat(_CLOCK.sub(_on_24_hour_clock, iso, count=1))
        return round(1000 * moment.replace(tzinfo=moment.tzinfo or UTC).timestamp())
    except OverflowError, ValueError:
        raise BadValue("is not a time; expected 2026-11-30 12:00:00 or Unix time") from None


def _on_24_hour_clock(clock: re.Match[str]) -> str:
    hour = int(clock[1])
    if clock[3]:
        is_afternoon = clock[3].upper() == "PM"
        hour = hour % 12 + (12 if is_afternoon else 0)
    return f"{hour:02}{clock[2]}"

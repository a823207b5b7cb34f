"""The `--since` filter of event and audit listings."""

import re
from datetime import UTC, datetime

import click

from esnode.base.clock import unix_seconds
from esnode.base.inputs.errors import BadValue, shortened
from esnode.base.inputs.quantities import NotADuration, parse_seconds

_DAYS_AGO = {"today": 0, "yesterday": 1}
_DAY_SECONDS = 86400


def parse_since(text: str, option: str = "--since") -> float:
    """Parse an age (``1h``, ``2 days ago``), a day or an ISO 8601 time into a Unix time.

    Times are UTC by default; ``today`` and ``yesterday`` are the start of that day in UTC.
    """
    word = text.strip().lower()
    if word == "now":
        return unix_seconds()
    if word in _DAYS_AGO:
        return (unix_seconds() // _DAY_SECONDS - _DAYS_AGO[word]) * _DAY_SECONDS
    try:
        if re.match(r"\d{4}-\d\d-", text):
            return _timestamp(text)
        if ":" in text:
            raise BadValue("is ambiguous (age or time of day); write e.g. 1h30m or add a date")
        return unix_seconds() - parse_seconds(text.strip().removesuffix(" ago"))
    except NotADuration:
        problem = (
            "is not an age or a date; write e.g. yesterday, 1h, 7d, 2026-11-30 or 2026-11-30T12:00"
        )
    except BadValue as error:
        problem = str(error)
    except ValueError:
        problem = "is not a valid time; write e.g. 2026-11-30T12:00:00Z"
    raise click.BadParameter(f"{shortened(text)!r} {problem}", param_hint=repr(option))


def is_since(at: object, start: float | None) -> bool:
    """Whether the timestamp `at` passes the filter. Entries without a valid one are kept."""
    try:
        return start is None or _timestamp(str(at)) >= start
    except ValueError:
        return True


def _timestamp(text: str) -> float:
    moment = datetime.fromisoformat(text)
    return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()


with_since = click.option(
    "--since",
    type=parse_since,
    metavar="TIME",
    help="Only entries newer than an age (1h) or a UTC time (2026-11-30T12:00, yesterday).",
)

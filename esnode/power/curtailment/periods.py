"""Turns `--from`, `--until`, `--for` and `--daily` into periods in Unix time.

Time zones are resolved here, so agents need no zone database and cannot disagree.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import date, datetime, time, timedelta, tzinfo
from typing import NamedTuple

from cluster.identity.limit_records import DAY_SECONDS, Period
from esnode.base.inputs.errors import BadValue, shortened
from esnode.base.inputs.quantities import parse_seconds
from esnode.base.inputs.times import ZonedTime, parse_time
from esnode.base.times import utc_text
from esnode.power.budgets.errors import PowerCommandError

_SECONDS_MIN = 10
_DAYS_MAX = 1826
_DAY = timedelta(days=1)


class _Window(NamedTuple):
    """One occurrence, in Unix time."""

    start: int
    end: int


def plan_periods(
    start: str, until: str | None, duration: str | None, *, is_daily: bool, now: int
) -> tuple[Period, ...]:
    """Return the periods of a limit, none of which starts before `now`.

    A time without a date means the first occurrence that has not ended. A daily limit repeats for
    five years, or through a later date in `until`.

    Raises:
        PowerCommandError: a time is invalid or ambiguous, or the limit would be over already.
    """
    if (until is None) == (duration is None):
        raise _usage_error("a temporary limit needs exactly one of --until TIME and --for DURATION")
    with _errors_of("--from", start):
        begin = parse_time(start, now)
    end: ZonedTime | int
    if until is not None:
        with _errors_of("--until", until):
            zone = begin.zone if ":" in start or "/" in start else None
            end = parse_time(until, now, zone)
    else:
        with _errors_of("--for", duration or ""):
            end = int(min(parse_seconds(duration), _DAYS_MAX * DAY_SECONDS))

    # Without a date, search from yesterday on: that day's occurrence may still be running.
    day = begin.day or datetime.fromtimestamp(now, begin.zone).date() - _DAY
    while begin.day is None and _window(begin, _without_date(end), day).end <= now:
        day += _DAY
    if is_daily:
        return _daily_periods(begin, end, day, now)
    with _errors_of("--from", start):
        first = begin.on(day)
    last = _window(begin, end, day).end
    if isinstance(end, ZonedTime):
        with _errors_of("--until", until or ""):
            end.on(end.day or datetime.fromtimestamp(last, end.zone).date())  # only validates
    if last <= now:
        raise _usage_error(f"the limit would have ended at {utc_text(last)}, which is in the past")
    if last - max(first, now) < _SECONDS_MIN:
        raise _usage_error(
            f"the limit would run from {utc_text(max(first, now))} to {utc_text(last)}; it must "
            f"last at least {_SECONDS_MIN} s from its start and from now"
        )
    return (Period(max(first, now), last - max(first, now)),)


def _daily_periods(
    begin: ZonedTime, end: ZonedTime | int, first_day: date, now: int
) -> tuple[Period, ...]:
    """Return a daily limit's occurrences, with runs of equal days merged into one period."""
    daily_end = _without_date(end)
    # The limit's length is checked on a day without a clock change.
    usual_day = first_day
    zones = {begin.zone, begin.zone if isinstance(end, int) else end.zone}
    while any(_has_clock_change_near(zone, usual_day) for zone in zones):
        usual_day += _DAY
    usual_start, usual_end = _window(begin, daily_end, usual_day)
    if not _SECONDS_MIN <= usual_end - usual_start < DAY_SECONDS:
        raise _usage_error(f"a daily limit must last at least {_SECONDS_MIN} s and less than a day")

    # If `end` has a date, that date ends the series, unless it is merely the end of the first
    # occurrence.
    last_end = None
    first_end = _window(begin, daily_end, first_day, usual_day).end
    if isinstance(end, ZonedTime) and end.day is not None:
        last_end = end.on(end.day, strict=False)
    periods: list[Period] = []
    for index in range(_DAYS_MAX):
        start, stop = _window(begin, daily_end, first_day + index * _DAY, usual_day)
        if last_end is not None and last_end != first_end and stop > last_end:
            break
        # An occurrence that has begun starts now, and one that is over is skipped.
        start = max(start, now)
        if stop <= start:
            continue
        continues_run = (
            bool(periods)
            and stop - start == periods[-1].seconds
            and stop - DAY_SECONDS == periods[-1].last_end_unix_seconds
        )
        if continues_run:
            periods[-1] = periods[-1]._replace(days=periods[-1].days + 1)
        else:
            periods.append(Period(start, stop - start))
    if not periods:
        raise _usage_error(
            "the last day of the limit is over, or is before its first; check --until"
        )
    return tuple(periods)


def cut_periods(periods: tuple[Period, ...], end_unix_seconds: int) -> tuple[Period, ...]:
    """Return the part of the periods that precedes a time."""
    remaining: list[Period] = []
    for start, seconds, days in periods:
        whole_days = min(days, max(0, (end_unix_seconds - start - seconds) // DAY_SECONDS + 1))
        if whole_days:
            remaining.append(Period(start, seconds, whole_days))
        if (
            whole_days < days
            and (last_start := start + whole_days * DAY_SECONDS) < end_unix_seconds
        ):
            remaining.append(Period(last_start, end_unix_seconds - last_start))
    return tuple(remaining)


def _window(
    begin: ZonedTime, end: ZonedTime | int, day: date, usual_day: date | None = None
) -> _Window:
    """Return the start and end of the occurrence that starts on a day.

    A clock change never moves the end to another day, but may put it before the start. Between two
    zones, `usual_day` decides on which day the occurrence ends.
    """
    start = begin.on(day, strict=False)
    if isinstance(end, int):
        return _Window(start, start + end)
    if end.day is not None:
        end_day = end.day
    elif end.zone == begin.zone:
        end_day = day + _DAY if end.clock <= begin.clock else day
    else:
        usual_day = usual_day or day
        usual = datetime.fromtimestamp(begin.on(usual_day, strict=False), end.zone)
        end_day = day + (usual.date() - usual_day)
        if end.clock <= usual.time():
            end_day += _DAY
    return _Window(start, end.on(end_day, strict=False))


def _has_clock_change_near(zone: tzinfo, day: date) -> bool:
    """Whether a zone's clocks change within a few days of this one."""
    midnight = datetime.combine(day, time(), zone)
    return (midnight - 2 * _DAY).utcoffset() != (midnight + 3 * _DAY).utcoffset()


def _without_date(end: ZonedTime | int) -> ZonedTime | int:
    return end if isinstance(end, int) else end._replace(day=None)


@contextmanager
def _errors_of(option: str, text: str) -> Iterator[None]:
    """Report a `BadValue` from the block as a usage error of this option."""
    try:
        yield
    except BadValue as error:
        raise _usage_error(f"{option} {shortened(text)!r} {error}") from None


def _usage_error(message: str) -> PowerCommandError:
    return PowerCommandError(message, is_usage=True)

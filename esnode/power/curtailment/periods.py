"""Turns `--from`, `--until`, `--for` and `--daily` into periods in Unix time.

Time zones are resolved here, so agents need no zone database and cannot disagree.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import date, datetime, time, timedelta, tzinfo

from cluster.identity.limit_records import DAY_SECONDS, Period
from esnode.inputs.errors import BadValue, shortened
from esnode.inputs.quantities import parse_seconds
from esnode.inputs.times import ZonedTime, parse_time
from esnode.power.admin.errors import PowerCommandError
from esnode.runtime.times import utc_text

_SECONDS_MIN = 10
_DAYS_MAX = 1826
_DAY = timedelta(days=1)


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
        raise _usage("a temporary limit needs exactly one of --until TIME and --for DURATION")
    with _blaming("--from", start):
        begin = parse_time(start, now)
    end: ZonedTime | int
    if until is not None:
        with _blaming("--until", until):
            end = parse_time(until, now, begin.zone if ":" in start or "/" in start else None)
    else:
        with _blaming("--for", duration or ""):
            end = int(min(parse_seconds(duration), _DAYS_MAX * DAY_SECONDS))
    day = begin.day or datetime.fromtimestamp(now, begin.zone).date() - _DAY
    while begin.day is None and _window(begin, _any_day(end), day)[1] <= now:
        day += _DAY
    if is_daily:
        return _daily_periods(begin, end, day, now)
    with _blaming("--from", start):
        first = begin.on(day)
    last = _window(begin, end, day)[1]
    if isinstance(end, ZonedTime):
        with _blaming("--until", until or ""):
            end.on(end.day or datetime.fromtimestamp(last, end.zone).date())
    if last <= now:
        raise _usage(f"the limit would have ended at {utc_text(last)}, which is in the past")
    if last - max(first, now) < _SECONDS_MIN:
        raise _usage(
            f"the limit would run from {utc_text(max(first, now))} to {utc_text(last)}; it must "
            f"last at least {_SECONDS_MIN} s from its start and from now"
        )
    return (Period(max(first, now), last - max(first, now)),)


def _daily_periods(
    begin: ZonedTime, end: ZonedTime | int, first_day: date, now: int
) -> tuple[Period, ...]:
    daily_end = _any_day(end)
    usual_day = first_day
    zones = {begin.zone, begin.zone if isinstance(end, int) else end.zone}
    while any(_changes_near(zone, usual_day) for zone in zones):
        usual_day += _DAY
    usual_start, usual_end = _window(begin, daily_end, usual_day)
    if not _SECONDS_MIN <= usual_end - usual_start < DAY_SECONDS:
        raise _usage(f"a daily limit must last at least {_SECONDS_MIN} s and less than a day")
    last_end = None
    first_end = _window(begin, daily_end, first_day, usual_day)[1]
    if isinstance(end, ZonedTime) and end.day is not None:
        last_end = end.on(end.day, strict=False)
    periods: list[Period] = []
    for index in range(_DAYS_MAX):
        start, stop = _window(begin, daily_end, first_day + index * _DAY, usual_day)
        if last_end is not None and last_end != first_end and stop > last_end:
            break
        start = max(start, now)
        if stop <= start:
            continue
        if periods and (stop - start, stop - DAY_SECONDS) == (
            periods[-1].seconds,
            periods[-1].last_end_unix_seconds,
        ):
            periods[-1] = periods[-1]._replace(days=periods[-1].days + 1)
        else:
            periods.append(Period(start, stop - start))
    if not periods:
        raise _usage("the last day of the limit is over, or is before its first; check --until")
    return tuple(periods)


def cut_periods(periods: tuple[Period, ...], end_unix_seconds: int) -> tuple[Period, ...]:
    """Return the part of the periods that precedes a time."""
    kept: list[Period] = []
    for start, seconds, days in periods:
        whole = min(days, max(0, (end_unix_seconds - start - seconds) // DAY_SECONDS + 1))
        if whole:
            kept.append(Period(start, seconds, whole))
        if whole < days and (rest := start + whole * DAY_SECONDS) < end_unix_seconds:
            kept.append(Period(rest, end_unix_seconds - rest))
    return tuple(kept)


def _window(
    begin: ZonedTime, end: ZonedTime | int, day: date, usual_day: date | None = None
) -> tuple[int, int]:
    """Return the start and end of the occurrence that starts on a day.

    A clock change never moves the end to another day, but may put it before the start. Between two
    zones, `usual_day` decides on which day the occurrence ends.
    """
    start = begin.on(day, strict=False)
    if isinstance(end, int):
        return start, start + end
    if end.day is not None:
        end_day = end.day
    elif end.zone == begin.zone:
        end_day = day + _DAY * (end.clock <= begin.clock)
    else:
        usual_day = usual_day or day
        usual = datetime.fromtimestamp(begin.on(usual_day, strict=False), end.zone)
        end_day = day + (usual.date() - usual_day) + _DAY * (end.clock <= usual.time())
    return start, end.on(end_day, strict=False)


def _changes_near(zone: tzinfo, day: date) -> bool:
    midnight = datetime.combine(day, time(), zone)
    return (midnight - 2 * _DAY).utcoffset() != (midnight + 3 * _DAY).utcoffset()


def _any_day(end: ZonedTime | int) -> ZonedTime | int:
    return end if isinstance(end, int) else end._replace(day=None)


@contextmanager
def _blaming(option: str, text: str) -> Iterator[None]:
    try:
        yield
    except BadValue as error:
        raise _usage(f"{option} {shortened(text)!r} {error}") from None


def _usage(line: str) -> PowerCommandError:
    return PowerCommandError(line, is_usage=True)

"""Timestamp formatting."""

import datetime


def utc_text(unix_seconds: float) -> str:
    """Format as ISO 8601 in UTC, in whole seconds: ``2026-11-30T12:04:31Z``."""
    moment = datetime.datetime.fromtimestamp(int(unix_seconds), datetime.UTC)
    return moment.strftime("%Y-%m-%dT%H:%M:%SZ")


def optional_utc_text(unix_seconds: float | None) -> str | None:
    """Like `utc_text`, but an unknown time stays unknown."""
    return None if unix_seconds is None else utc_text(unix_seconds)

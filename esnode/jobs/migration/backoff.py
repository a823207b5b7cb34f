"""Exponential backoff for automatic retries of failed migrations and replacements."""

BACKOFF_SECONDS = 60.0
BACKOFF_FACTOR = 5.0
BACKOFF_SECONDS_MAX = 3600.0


def backoff_remaining_seconds(
    failure_count: int, last_unix_seconds: float, now_unix_seconds: float
) -> float:
    """Return the backoff left after `failure_count` failures; a clock step never extends it."""
    pause = min(BACKOFF_SECONDS_MAX, BACKOFF_SECONDS * BACKOFF_FACTOR ** min(failure_count - 1, 10))
    remaining = last_unix_seconds + pause - now_unix_seconds
    return remaining if 0.0 < remaining <= pause else 0.0

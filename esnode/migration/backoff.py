"""Exponential backoff for automatic retries of failed migrations and replacements."""

PAUSE_SECONDS = 60.0
PAUSE_FACTOR = 5.0
PAUSE_SECONDS_MAX = 3600.0


def pause_left_seconds(vain_count: int, last_unix_seconds: float, now_unix_seconds: float) -> float:
    """Return the remaining backoff after `vain_count` failures; a clock step never extends it."""
    pause = min(PAUSE_SECONDS_MAX, PAUSE_SECONDS * PAUSE_FACTOR ** min(vain_count - 1, 10))
    left = last_unix_seconds + pause - now_unix_seconds
    return left if 0.0 < left <= pause else 0.0

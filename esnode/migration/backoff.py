"""For how long nobody but an operator tries again what came to nothing: longer each time.

Pure. Its own file because moves and second copies wait alike. It must not know what was tried.
"""

PAUSE_SECONDS = 60.0
PAUSE_FACTOR = 5.0
PAUSE_SECONDS_MAX = 3600.0


def pause_left_seconds(vain_count: int, last_unix_seconds: float, now_unix_seconds: float) -> float:
    """What is left of the pause after the last of so many; 0 for none.

    A clock that was set back meanwhile makes it no longer.
    """
    pause = min(PAUSE_SECONDS_MAX, PAUSE_SECONDS * PAUSE_FACTOR ** min(vain_count - 1, 10))
    left = last_unix_seconds + pause - now_unix_seconds
    return left if 0.0 < left <= pause else 0.0

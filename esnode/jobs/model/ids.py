"""Job ids: lower-case ULIDs, which sort by creation time.

The client generates the id, which makes submission idempotent. Source: the ULID specification (48
bits of milliseconds, 80 random bits, Crockford's base 32).
"""

import random
import re
from typing import NewType

JobId = NewType("JobId", str)
_ALPHABET = "0123456789abcdefghjkmnpqrstvwxyz"
_JOB = re.compile(f"[0-7][{_ALPHABET}]{{25}}")


class BadJobId(Exception):
    """An invalid job id; the message completes "'VALUE' ..."."""


def make_job_id(unix_seconds: float, rng: random.Random) -> JobId:
    """Generate a job id."""
    return _encode(unix_seconds, rng.getrandbits(80))


def make_ordered_job_id(unix_seconds: float, rng: random.Random) -> JobId:
    """Generate a job id that sorts by time even within a millisecond, as a sweep's jobs must.

    The fraction of the millisecond takes the place of the first 12 random bits.
    """
    fraction = int(unix_seconds * 1000 % 1 * 2**12)
    return _encode(unix_seconds, fraction << 68 | rng.getrandbits(68))


def _encode(unix_seconds: float, last_80_bits: int) -> JobId:
    milliseconds = int(unix_seconds * 1000) % 2**48
    number = milliseconds << 80 | last_80_bits
    letters = [_ALPHABET[number >> shift & 31] for shift in range(125, -1, -5)]
    return JobId("".join(letters))


def parse_job_id(text: object) -> JobId:
    """Parse a job id in either case. Raises `BadJobId`."""
    word = text.lower() if isinstance(text, str) else ""
    if not _JOB.fullmatch(word):
        raise BadJobId("is not a job id: expected 26 letters and digits")
    return JobId(word)


def is_job_id(text: str) -> bool:
    """Return whether the text is a canonical job id."""
    return _JOB.fullmatch(text) is not None

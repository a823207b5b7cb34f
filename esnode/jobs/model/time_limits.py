"""The spellings of a job's `time_limit`."""

import math
import re

from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.quantities import parse_seconds

LIMIT_SECONDS_MAX = 10 * 365 * 86400


def time_limit_reason(limit_seconds: float) -> str:
    """Return why a job was stopped at its time limit."""
    return f"time limit of {time_limit_text(limit_seconds)} reached"


def time_limit_text(limit_seconds: float) -> str:
    """Format a time limit."""
    days, rest = divmod(math.ceil(limit_seconds), 86400)
    prefix = f"{days} {'day' if days == 1 else 'days'}, " if days else ""
    return f"{prefix}{rest // 3600}:{rest // 60 % 60:02}:{rest % 60:02}"


def parse_time_limit(value: object) -> float:
    """Parse a duration or one of Slurm's unambiguous forms into seconds; 0 means no limit."""
    text = str(value).strip()
    if text.lower() in ("unlimited", "infinite"):
        return 0.0
    if re.fullmatch(r"[0-9]{1,12}", text) and int(text):
        raise BadValue(f"has no unit; write {int(text)}m for minutes, as Slurm reads it")
    if days := re.fullmatch(r"([0-9]+)-([0-9]+)(?::([0-5]?[0-9]))?", text):  # D-HH and D-HH:MM
        text = "{}d{}h{}m".format(*days.groups("0"))
    seconds = parse_seconds(text)
    if seconds > LIMIT_SECONDS_MAX:
        raise BadValue("is more than ten years; write 0 for no limit")
    return seconds

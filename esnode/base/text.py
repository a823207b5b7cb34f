"""Writes quantities and lists for people. An unknown value is ``-``, never 0.

Every layer words its messages with these functions, so this module does no I/O and loads quickly.
`esnode.base.inputs` parses the same quantities, and abbreviates long lists of names.
"""

import math
from collections.abc import Sequence
from typing import SupportsFloat

UNKNOWN = "-"


def number(value: object, unit: str = "", digits: int = 0) -> str:
    """Format a number with thousands separators and its unit."""
    if not isinstance(value, int | float) or isinstance(value, bool):
        return UNKNOWN
    return f"{value:,.{digits}f}{unit}"


def counted(count: int, noun: str) -> str:
    """Format a count with a noun whose plural ends in s: "1 GPU", "1,024 GPUs"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def size(value: object) -> str:
    """Format bytes with a binary prefix."""
    if not isinstance(value, int | float) or isinstance(value, bool):
        return UNKNOWN
    amount = float(value)
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if abs(amount) < 1024 or unit == "TiB":
            break
        amount /= 1024
    return f"{amount:.0f} {unit}" if unit == "B" or amount >= 100 else f"{amount:.1f} {unit}"


def room_size(size_bytes: int) -> str:
    """Format free room like `size`, but rounded down, so that a request for that figure fits."""
    unit_bytes = 1024 ** min(4, max(0, size_bytes.bit_length() - 1) // 10)
    steps = 1 if size_bytes >= 100 * unit_bytes else 10
    return size(size_bytes * steps // unit_bytes / steps * unit_bytes)


def stated_size(size_bytes: int) -> str:
    """Format a size that a user gave, in the unit that they probably used: "6 GB" or "6.0 GiB"."""
    if size_bytes % 10**6 or size_bytes % 2**20 == 0:
        return size(size_bytes)
    return f"{size_bytes / 10**9:g} GB" if size_bytes >= 10**9 else f"{size_bytes // 10**6} MB"


def watts_text(watts: float | None) -> str:
    """Format whole watts: "52,000 W"."""
    return number(watts, " W")


def kilowatts_text(watts: float) -> str:
    """Format watts as kilowatts: "5.25 kW", "52.0 kW"."""
    return number(watts / 1000, " kW", digits=1 if watts >= 10_000 else 2)


def percent(ratio: float) -> str:
    """Format a ratio as a whole percentage without the % sign, as a table's cell needs it."""
    return f"{100 * ratio:.0f}"


def percent_text(ratio: float | None) -> str:
    """Format a ratio as a whole percentage: "97%"."""
    return UNKNOWN if ratio is None else f"{percent(ratio)}%"


def precise_percent_text(ratio: SupportsFloat) -> str:
    """Format a ratio as a percentage, with one decimal if it has any: "3%", "2.5%"."""
    value = float(ratio) * 100
    return f"{value:.0f}%" if abs(value - round(value)) < 0.05 else f"{value:.1f}%"


def duration(value: object) -> str:
    """Format seconds with the two largest units, as for an age: "2 d 3 h", "5 min 0 s"."""
    if not isinstance(value, int | float) or isinstance(value, bool):
        return UNKNOWN
    seconds = int(value)
    days, rest = divmod(seconds, 86400)
    hours, rest = divmod(rest, 3600)
    minutes, seconds = divmod(rest, 60)
    if days:
        return f"{days} d {hours} h"
    if hours:
        return f"{hours} h {minutes} min"
    return f"{minutes} min {seconds} s" if minutes else f"{seconds} s"


def short_duration(value: object) -> str:
    """Format seconds in a few characters, as for a table's cell: "14s", "6m", "3h", "2d"."""
    if not isinstance(value, int | float) or isinstance(value, bool):
        return UNKNOWN
    for unit_seconds, letter, limit in ((1, "s", 100), (60, "m", 100), (3600, "h", 48)):
        if value < unit_seconds * limit:
            return f"{max(0, int(value // unit_seconds))}{letter}"
    return f"{int(value // 86400)}d"


def exact_duration(seconds: float) -> str:
    """Format seconds with every unit that is not zero, as for a limit: "36 h 30 s"."""
    hours, rest = divmod(math.ceil(seconds), 3600)
    parts = ((hours, "h"), (rest // 60, "min"), (rest % 60, "s"))
    return " ".join(f"{count} {unit}" for count, unit in parts if count) or "0 s"


def rounded_duration(seconds: float) -> str:
    """Format seconds in one unit, as for a sentence: "2.5 hours"."""
    for unit_seconds, unit in ((86400, "days"), (3600, "hours"), (60, "minutes")):
        if seconds >= 2 * unit_seconds:
            return f"{round(seconds / unit_seconds, 1):g} {unit}"
    return f"{round(seconds, 1):g} seconds"


def sentence_list(words: Sequence[str]) -> str:
    """Join words as "a, b and c"."""
    if len(words) < 2:
        return "".join(words)
    return f"{', '.join(words[:-1])} and {words[-1]}"

"""Watts, amps, volts, durations, sizes, counts and ratios, on one number grammar.

Each parser takes text or a number from a document and raises `BadValue` with the cause. A spelling
whose value depends on the writer's locale is refused. Callers check their own ranges.
"""

import re
from decimal import Decimal

from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.scalars import scalar_text

_CHARACTERS_MAX = 400
"""Enough for any float without an exponent, which is how job records store durations."""
# Digits with any separators. `_decimal` decides later whether the separators are valid.
_NUMBER = r"\.?[0-9]+(?:[.,_' ][0-9]+)*\.?(?:[eE][+-]?[0-9]{1,3})?"
# A number and its optional unit: `5.2 kW`, `3%`.
_TERM = re.compile(rf"\+?({_NUMBER}) ?([A-Za-z%]*) ?")
_PLAIN = re.compile(r"[0-9]*\.?[0-9]*(?:[eE].+)?")
# Thousands that are grouped with one kind of separator: `1,200,000` or `1 200.5`.
_GROUPED = re.compile(r"[1-9][0-9]{0,2}([,_' ])[0-9]{3}(?:\1[0-9]{3})*(?:\.[0-9]+)?")
# `1,500` or `1.500`, which is either 1500 or 1.5, depending on the writer's locale.
_GROUPED_OR_DECIMAL = re.compile(r"([1-9][0-9]{0,2})([.,])([0-9]{3})")
# Slurm's `[D-]HH:MM:SS`.
_CLOCK = re.compile(r"(?:([0-9]+)-)?([0-9]+):([0-5][0-9]):([0-5][0-9])")

_WATTS = {
    **dict.fromkeys(("", "w", "watt", "watts"), 1),
    **dict.fromkeys(("k", "kw", "kilowatt", "kilowatts"), 10**3),
    **dict.fromkeys(("mw", "megawatt", "megawatts"), 10**6),
}
_MILLISECONDS = {
    **dict.fromkeys(("ms", "msec", "millisecond", "milliseconds"), 1),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1000),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60_000),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3_600_000),
    **dict.fromkeys(("d", "day", "days"), 86_400_000),
    **dict.fromkeys(("w", "week", "weeks"), 604_800_000),
}
_BYTES: dict[str, int] = dict.fromkeys(("b", "byte", "bytes"), 1) | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmgtp", start=1)
    for suffix, base in (("", 1000), ("b", 1000), ("i", 1024), ("ib", 1024))
}


class NotADuration(BadValue):
    """The text does not have the form of a duration."""


def parse_watts(value: object) -> Decimal:
    """Parse ``5000``, ``5,000 W`` or ``5.2kW``."""
    number, unit = _split(value)
    if unit == "mW":
        raise BadValue("is ambiguous (milliwatts or megawatts); write W, kW or MW")
    if unit.lower() in ("va", "kva"):
        raise BadValue("is apparent power; multiply by the power factor and write W or kW")
    scale = _WATTS.get(unit.lower())
    if not number or scale is None:
        raise BadValue("is not a power value; write watts, e.g. 350W or 5.2kW")
    return _decimal(number, unit, ambiguous="." if scale == 1 else ",") * scale


def parse_amps(value: object) -> Decimal:
    """Parse ``60``, ``60A`` or ``60 amps``."""
    number, unit = _split(value)
    if not number or unit.lower() not in ("", "a", "amp", "amps", "ampere", "amperes"):
        raise BadValue("is not a current; write amps, e.g. 60A")
    return _decimal(number, unit, ambiguous=".")


def parse_volts(value: object) -> Decimal:
    """Parse ``208``, ``208V``, ``208 VAC`` or ``208 V AC``."""
    number, unit = _split(re.sub(r"(?i)v ?(ac|~)$", "V", _normalized(value)))
    if not number or unit.lower() not in ("", "v", "vac", "volt", "volts"):
        raise BadValue("is not a voltage; write volts, e.g. 208V")
    return _decimal(number, unit, ambiguous=".")


def parse_bytes(value: object, *, bare_unit_bytes: int = 1) -> int:
    """Parse ``80GiB``, ``80Gi`` (powers of 1024), ``80GB`` or ``80G`` (powers of 1000)."""
    number, unit = _split(value)
    scale = _BYTES.get(unit.lower()) if unit else bare_unit_bytes
    if not number or scale is None:
        raise BadValue("is not a size; write e.g. 40GiB or 500MB")
    is_count = scale == 1 or not unit
    # 64.000 MB is likely 64 GB, whereas 1.125 GiB is an ordinary fraction.
    if is_count:
        ambiguous = "."
    elif scale < 10**9:
        ambiguous = ".,"
    else:
        ambiguous = ","
    amount = _decimal(number, unit, ambiguous=ambiguous)
    if is_count and amount != int(amount):
        raise BadValue("must be a whole number, or have a unit such as GiB")
    return int(amount * scale)


def parse_seconds(value: object, *, bare_unit: str = "") -> float:
    """Parse ``90s``, ``1h30m``, ``2 hours`` or Slurm's ``[D-]HH:MM:SS``.

    A number without a unit is in `bare_unit`; if that is empty, only 0 is accepted.
    """
    text = _normalized(value)
    if clock := _CLOCK.fullmatch(text):
        # The default "0" fills in the days if they are left out.
        text = "{}d{}h{}m{}s".format(*clock.groups("0"))
    elif re.fullmatch(r"[0-9]+:[0-9]+", text):
        raise BadValue("is ambiguous (HH:MM or MM:SS); write e.g. 1h30m or 01:30:00")
    number, unit = _split(text)
    if unit == "M":
        raise BadValue("is ambiguous (minutes or months); write m for minutes or d for days")
    if number and not unit:
        if not bare_unit and number != "0":
            raise BadValue("has no unit; write e.g. 5s, 250ms, 2m, 1h")
        text += bare_unit or "s"
    total = Decimal(0)
    position = 0
    previous_scale = float("inf")
    # Add up the terms, whose units must get smaller, as in `1h30m`.
    while position == 0 or position < len(text):
        term = _TERM.match(text, position)
        scale = _MILLISECONDS.get(term[2].lower()) if term else None
        if term is None or scale is None or scale >= previous_scale:
            raise NotADuration("is not a duration; write e.g. 5s, 250ms, 2m, 1h")
        # `scale` is the unit in milliseconds; the two groups are the number and the unit.
        total += _decimal(term[1], term[2], ambiguous="." if scale == 1 else ",") * scale
        position = term.end()
        previous_scale = scale
    seconds = float(total / 1000)
    if seconds == float("inf"):
        raise BadValue("is too long a duration")
    return seconds


def parse_count(value: object) -> int:
    """Parse a whole number of zero or more: ``8``, ``10,000``."""
    number, unit = _split(value)
    amount = _decimal(number, unit, ambiguous=".") if number and not unit else None
    if amount is None or amount != int(amount):
        raise BadValue("is not a whole number")
    return int(amount)


def parse_ratio(value: object) -> Decimal:
    """Parse ``0.03`` or ``3%``."""
    number, unit = _split(value)
    if not number or unit not in ("", "%"):
        raise BadValue("is not a ratio; write e.g. 3% or 0.03")
    return _decimal(number, unit, ambiguous=",") / (100 if unit else 1)


def _normalized(value: object) -> str:
    """Return the value's text with plain spaces and apostrophes; empty if it is no quantity."""
    text = " ".join((scalar_text(value) or "").split()).replace("\u2019", "'")
    if len(text) > _CHARACTERS_MAX:
        raise BadValue(f"is longer than {_CHARACTERS_MAX} characters")
    if re.match(r"[-\u2212]\.?[0-9]", text):
        raise BadValue("must not be negative")
    return text


def _split(value: object) -> tuple[str, str]:
    """Return the number and the unit; both are empty if the value has another form."""
    term = _TERM.fullmatch(_normalized(value))
    return (term[1], term[2]) if term else ("", "")


def _decimal(number: str, unit: str, *, ambiguous: str) -> Decimal:
    """Convert a number; refuse the `ambiguous` separators before exactly three digits.

    Fractions of a small unit are rare, so ``1,500 W`` is clear and ``1.500 W`` is suspect.
    For a large unit the reverse holds.
    """
    grouped_or_decimal = _GROUPED_OR_DECIMAL.fullmatch(number)
    if grouped_or_decimal and grouped_or_decimal[2] in ambiguous:
        whole, separator, digits = grouped_or_decimal.groups()
        # Suggest a decimal that does not have exactly three digits after its point.
        fraction = digits.rstrip("0") if digits.endswith("0") else f"{digits}0"
        as_decimal = f"{whole}.{fraction}".rstrip(".")
        raise BadValue(
            f"is ambiguous: '{separator}' could be a decimal or a thousands separator; "
            f"write {as_decimal}{unit} or {whole}{digits}{unit}"
        )
    if grouped := _GROUPED.fullmatch(number):
        return Decimal(number.replace(grouped[1], ""))
    if _PLAIN.fullmatch(number):
        return Decimal(number)
    if re.fullmatch(r"[0-9]+,[0-9]+", number):
        raise BadValue(
            "has a comma that does not group thousands; for a decimal, write "
            f"{number.replace(',', '.')}{unit}"
        )
    raise BadValue("has ambiguous separators; write digits with at most one decimal point")

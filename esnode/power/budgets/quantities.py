"""Quantities of a rack power budget: the shared parsers, with the ledger's ranges."""

from collections.abc import Iterator
from contextlib import contextmanager
from fractions import Fraction

from cluster.power.units import WATTS_MAX
from esnode.base.inputs.errors import BadValue, shortened
from esnode.base.inputs.quantities import parse_count, parse_ratio, parse_watts
from esnode.base.inputs.scalars import scalar_text
from esnode.base.text import watts_text

WEIGHT_MAX = 1000


class BadQuantity(ValueError):
    """A quantity is invalid. The message completes the sentence "FIELD ..."."""


def read_watts(value: object) -> int:
    """Parse whole watts: 52000, "52 kW", "1,200 W". Raises `BadQuantity`."""
    with _quoting_errors(value):
        watts = parse_watts(value)
        if watts != int(watts):
            raise BadValue("has a fraction of a watt; only whole watts are allowed (missing kW?)")
        if watts > WATTS_MAX:
            raise BadValue(f"is too large; at most {watts_text(WATTS_MAX)}")
        return int(watts)


def read_part(value: object) -> Fraction:
    """Parse a ratio from 0 to 1: "3 %", 0.03. Raises `BadQuantity`."""
    with _quoting_errors(value):
        ratio = parse_ratio(value)
        if ratio > 1:
            hint = "" if "%" in str(value) else f'; did you mean "{ratio}%"?'
            raise BadValue(f"is more than 100%{hint}")
        return Fraction(ratio)


def read_weight(value: object) -> int:
    """Parse a slot's relative weight. Raises `BadQuantity`."""
    with _quoting_errors(value):
        weight = parse_count(value)
        if not 1 <= weight <= WEIGHT_MAX:
            raise BadValue(f"is out of range; a weight is a whole number from 1 to {WEIGHT_MAX}")
        return weight


@contextmanager
def _quoting_errors(value: object) -> Iterator[None]:
    """Convert `BadValue` to a `BadQuantity` that quotes the value."""
    text = scalar_text(value)
    if value is None:
        raise BadQuantity("has no value; write one, or remove the key")
    if text is None or isinstance(value, bool):
        raise BadQuantity(f"is {type(value).__name__}, not a quantity")
    try:
        yield
    except BadValue as error:
        raise BadQuantity(f"{shortened(text)!r} {error}") from None

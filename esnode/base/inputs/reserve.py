"""Parses the choice of a serving reserve, for settings, job files, annotations and comments."""

from typing import Final, Literal, TypeAlias

from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.quantities import parse_watts

Reserve: TypeAlias = Literal["auto", "on", "off"] | int
"""A number is watts per GPU."""
AUTO: Final = "auto"
OFF: Final = "off"
RESERVE_FORM = "auto|on|off|WATTS"

_WATTS_MAX = 100_000
_WORDS: dict[str, Reserve] = {
    "auto": AUTO,
    **dict.fromkeys(("on", "true", "yes"), "on"),
    **dict.fromkeys(("off", "false", "no"), OFF),
}
"""YAML reads ``on`` and ``off`` as booleans."""


def parse_reserve(value: object) -> Reserve:
    """Parse ``auto``, ``on``, ``off`` or watts such as ``400W``; 0 W is ``off``."""
    text = str(value).strip().lower() if isinstance(value, str | bool) else ""
    if text in _WORDS:
        return _WORDS[text]
    if isinstance(value, str) and not text[:1].isdigit():
        raise BadValue("must be auto, on, off, or watts per GPU such as 400W")
    watts = parse_watts(value)
    if watts != int(watts) or not 0 <= watts <= _WATTS_MAX:
        raise BadValue(f"must be a whole number of watts up to {_WATTS_MAX:,}, such as 400W")
    return int(watts) or OFF

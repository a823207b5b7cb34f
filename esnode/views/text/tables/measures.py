"""Units in filter expressions: ``5m`` is minutes or megawatts, depending on the column."""

import re
from collections.abc import Callable, Mapping
from typing import SupportsFloat

from cluster.base.structs import dataclass
from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.quantities import parse_seconds, parse_watts

_FIGURE = re.compile(r"(-?(?:\d+(?:\.\d+)?|\.\d+))\s*([a-z%°]*)", re.IGNORECASE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Measure:
    """A kind of quantity and its accepted spellings."""

    examples: str
    """Valid values, for error messages."""
    units: Mapping[str, float]
    """Multipliers by lower-case suffix. The suffix is optional."""
    is_of_total: bool = False
    """The table prints ``7/8``."""
    parse: Callable[[str], SupportsFloat] | None = None
    """The shared parser for this quantity; `units` then only adds table abbreviations."""

    def read(self, text: str) -> float | None:
        """Parse a value; return None if it is invalid."""
        match = _FIGURE.fullmatch(text)
        if self.parse and not (match and match[2].lower() in self.units):
            try:
                sign = -1 if text.startswith("-") else 1
                return sign * float(self.parse(text.removeprefix("-")))
            except BadValue:
                return None
        if match is None:
            return None
        figure, unit = match.groups()
        factor = self.units.get(unit.lower(), None if unit else 1.0)
        return None if factor is None else float(figure) * factor


NUMBER = Measure(examples="2 or 0.5", units={})
PART = Measure(examples="7, or 7/8 with = and !=", units={}, is_of_total=True)
PERCENT = Measure(examples="90 or 90%", units={"%": 1.0})
CELSIUS = Measure(examples="80", units={"c": 1.0, "°c": 1.0})
WATTS = Measure(
    examples="900, 3k or 1.5kW",
    units={"m": 1e6, "g": 1e9, "gw": 1e9},
    parse=parse_watts,
)
SECONDS = Measure(
    examples="40s, 5m, 2h or 1d",
    units={},
    parse=lambda text: parse_seconds(text.lower(), bare_unit="s"),
)

"""The readings that a policy can watch, and conditions such as ``> 82°C``."""

import operator
import re
from enum import StrEnum

from cluster.base.structs import dataclass
from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.quantities import parse_ratio, parse_watts


class Target(StrEnum):
    """A reading, named as in profiles."""

    TEMPERATURE = "gpu_temp_celsius"
    UTILIZATION = "gpu_utilization"
    POWER = "gpu_power_watts"
    MEMORY = "memory_allocated_percent"
    TOKENS_PER_WATT = "tokens_per_watt"
    FAILURE_RISK = "gpu_failure_risk_score"


PERCENTAGES = (Target.UTILIZATION, Target.MEMORY, Target.FAILURE_RISK)
HYSTERESIS_RATIO = 0.05
"""The default hysteresis, as a fraction of the threshold."""
_AMOUNT_MAX = 1e9
_UNITS = {
    Target.TEMPERATURE: r"[°º]? ?c|celsius|℃|°",
    Target.TOKENS_PER_WATT: r"tok(ens)?/(w|watt|j|joule)",
    **dict.fromkeys(PERCENTAGES, "%|percent"),
}
"""A regular expression for the unit that may follow each target's numbers."""
_COMPARISONS = {
    ">": operator.gt,
    ">=": operator.ge,
    "<": operator.lt,
    "<=": operator.le,
    "==": operator.eq,
    "!=": operator.ne,
}
_SPELLINGS = {"=": "==", "≥": ">=", "≤": "<=", "≠": "!="}
"""Other spellings of the comparison operators."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Condition:
    """A comparison that is true when the policy is violated."""

    target: Target
    comparison: str
    threshold: float
    hysteresis: float
    """How far the reading must move back past the threshold before the condition clears."""

    def __str__(self) -> str:
        return f"{self.target} {self.comparison} {self.threshold:g}"

    @property
    def is_upper_bound(self) -> bool:
        """Whether high readings violate the policy."""
        return self.comparison.startswith(">")

    def is_met(self, value: float | None) -> bool:
        """Whether the reading violates the policy. An unknown reading never does."""
        return value is not None and _COMPARISONS[self.comparison](value, self.threshold)

    def is_cleared(self, value: float) -> bool:
        """Whether the reading has recovered by at least the hysteresis."""
        if self.is_met(value):
            return False
        # At the end of its scale, a reading cannot move further, however large the hysteresis is.
        is_at_end_of_scale = value <= 0 or (self.target in PERCENTAGES and value >= 100)
        is_equality = self.comparison in ("==", "!=")
        return is_equality or is_at_end_of_scale or abs(value - self.threshold) >= self.hysteresis


def parse_condition(target: Target, text: str, hysteresis: float | None = None) -> Condition:
    """Parse ``> 82``, ``>82°C`` or ``<= 5 %``. Raises `BadValue`."""
    # The groups are the comparison operator and the amount.
    match = re.fullmatch(r"([<>=!]=|[<>=≥≤≠])([^<>=]+)", text.strip())
    if match is None:
        raise BadValue('is not a condition; write >, >=, <, <=, == or != and a number, e.g. "> 80"')
    threshold = parse_amount(target, match[2])
    return Condition(
        target=target,
        comparison=_SPELLINGS.get(match[1], match[1]),
        threshold=threshold,
        hysteresis=HYSTERESIS_RATIO * threshold if hysteresis is None else hysteresis,
    )


def parse_amount(target: Target, text: str) -> float:
    """Parse a number, optionally with the target's unit. Raises `BadValue`."""
    if target is Target.POWER:
        amount = float(parse_watts(text))
    else:
        number = re.sub(rf"(?i)({_UNITS[target]})$", "", text.strip()).strip()
        if not re.fullmatch(r"[+-]?[0-9.,]*[0-9]", number):
            raise BadValue(f"is not one number in the unit of {target}")
        amount = float(parse_ratio(number))
    highest = 100 if target in PERCENTAGES else _AMOUNT_MAX
    if amount > highest:
        raise BadValue(f"is out of range: {target} is between 0 and {highest:g}")
    return amount

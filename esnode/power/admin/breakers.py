"""Derives a continuous power budget from a circuit breaker's rating."""

import re
from collections.abc import Callable
from decimal import Decimal

from cluster.base.structs import dataclass
from esnode.inputs.errors import BadValue, shortened
from esnode.inputs.quantities import parse_amps, parse_ratio, parse_volts
from esnode.power.admin.errors import PowerCommandError
from esnode.power.admin.quantities import watts_text

_CONTINUOUS_RATIO = Decimal("0.8")
"""North American rule for continuous loads on breakers not listed for 100% (NEC 210.20(A))."""
_LINE_TO_NEUTRAL_VOLTS_MAX = 350
"""The highest common system is 600 V line to line, which is 347 V line to neutral."""
_REFERENCE = re.compile(r"(?:L-?([LN])|line[- ]to[- ](line|neutral))\Z", re.IGNORECASE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Breaker:
    """A circuit's rating."""

    amps: Decimal
    volts: Decimal
    phases: int
    is_line_to_neutral: bool
    power_factor: Decimal | None
    """None if not given; 1 is then assumed."""
    continuous_factor: Decimal | None = None
    """None if not given; the North American 80% rule then applies."""

    @property
    def rating_watts(self) -> int:
        """The power at the full rated current, rounded down."""
        return int(self._volt_amps * (self.power_factor or 1))

    @property
    def continuous_watts(self) -> int:
        """The power that the breaker may carry continuously, rounded down."""
        return int(self.rating_watts * (self.continuous_factor or _CONTINUOUS_RATIO))

    @property
    def _volt_amps(self) -> Decimal:
        if self.phases == 1:
            return self.amps * self.volts
        return self.amps * self.volts * (3 if self.is_line_to_neutral else Decimal(3).sqrt())

    def arithmetic(self) -> str:
        """Show each step from the rating to the budget."""
        product = f"{self.amps:f} A x {self.volts:f} V"
        if self.phases == 3:
            product += (
                " line to neutral x 3" if self.is_line_to_neutral else " line to line x 1.732"
            )
        factor = self.power_factor or "1 (assumed; see --power-factor)"
        volt_amps = f"{int(self._volt_amps):,} VA"
        rating = watts_text(self.rating_watts)
        percent = ((self.continuous_factor or _CONTINUOUS_RATIO) * 100).normalize()
        rule = "" if self.continuous_factor else " (North American rule; see --breaker-factor)"
        lines = [
            f"BREAKER, {'three-phase' if self.phases == 3 else 'single-phase'}",
            "",
            f"circuit     {product} = {volt_amps}",
            f"rating      {volt_amps} x power factor {factor} = {rating}",
            f"continuous  {rating} x {percent:f}% = {watts_text(self.continuous_watts)}{rule}",
        ]
        if self.phases == 3:
            lines.append(f"each phase  {watts_text(self.continuous_watts // 3)} continuously")
        return "\n".join(lines)


def read_breaker(
    amps: str,
    volts: str,
    phases: int,
    power_factor: str | None = None,
    breaker_factor: str | None = None,
) -> Breaker:
    """Parse the options that describe a breaker. `volts` may end in LL or LN.

    Raises:
        PowerCommandError: a value is invalid, or the voltage is ambiguous.
    """
    # A suffix such as "LL", "L-N" or "line to neutral" says where the voltage is measured.
    current = _read("--breaker", amps, parse_amps, "1", "6300")
    suffix = _REFERENCE.search(volts.strip())
    number = volts.strip()[: suffix.start()] if suffix else volts
    voltage = _read("--volts", number, parse_volts, "90", "1000")
    reference = ""
    if suffix:
        letter, word = suffix.groups()
        reference = (letter or word)[0].upper()  # L for line, or N for neutral
    if problem := _voltage_problem(voltage, reference, phases):
        raise PowerCommandError(f"--volts {voltage:f} {problem}", is_usage=True)
    return Breaker(
        amps=current,
        volts=voltage,
        phases=phases,
        is_line_to_neutral=reference == "N",
        power_factor=_read_factor("--power-factor", power_factor),
        continuous_factor=_read_factor("--breaker-factor", breaker_factor),
    )


def _read_factor(option: str, text: str | None) -> Decimal | None:
    return None if text is None else _read(option, text, parse_ratio, "0.5", "1")


def _voltage_problem(volts: Decimal, reference: str, phases: int) -> str:
    """Return why a voltage is implausible or ambiguous; empty if it is neither.

    `reference` is the suffix that says how the voltage is measured: ``N`` for line to neutral,
    ``L`` for line to line, or empty if the user gave none.
    """
    is_high = volts > _LINE_TO_NEUTRAL_VOLTS_MAX
    if is_high and reference == "N":
        return f"is too high for line to neutral; for line to line, write {volts:f}LL"
    if is_high and phases == 1 and not reference:
        return (
            "is unusual for one phase; give the line-to-neutral voltage, or write "
            f"{volts:f}LL if the load is connected between two lines"
        )
    # No common system has 200 to 208 V line to neutral.
    if phases == 3 and not (reference or is_high or 200 <= volts <= 208):
        return (
            f"is ambiguous for three phases: write {volts:f}LL if it is line to line, or "
            f"{volts:f}LN if it is line to neutral, which gives 1.73 times the power"
        )
    return ""


def _read(option: str, text: str, parse: Callable[[str], Decimal], low: str, high: str) -> Decimal:
    """Parse an option's value, and check that it is from `low` to `high`."""
    try:
        value = parse(text)
        if not Decimal(low) <= value <= Decimal(high):
            raise BadValue(f"is out of range; it must be from {low} to {high}")
    except BadValue as error:
        raise PowerCommandError(f"{option} {shortened(text)!r} {error}", is_usage=True) from None
    return value.normalize()

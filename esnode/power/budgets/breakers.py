"""Derives a continuous power budget from a circuit breaker's rating."""

import re
from collections.abc import Callable
from dataclasses import field
from decimal import Decimal

from cluster.base.structs import dataclass
from esnode.base.inputs.errors import BadValue, shortened
from esnode.base.inputs.quantities import parse_amps, parse_ratio, parse_volts
from esnode.base.text import watts_text
from esnode.power.budgets.errors import PowerCommandError

_CONTINUOUS_RATIO = Decimal("0.8")
"""North American rule for continuous loads on breakers not listed for 100% (NEC 210.20(A))."""
_LINE_TO_NEUTRAL_VOLTS_MAX = 350
"""The highest common system is 600 V line to line, which is 347 V line to neutral."""
_REFERENCE = re.compile(r"(?:L-?([LN])|line[- ]to[- ](line|neutral))\Z", re.IGNORECASE)
_DELTA = re.compile(r"(?:delta|[\u0394\u2206])\Z", re.IGNORECASE)
_NAMEPLATE = re.compile(r"([0-9]{2,3}) *(?:V|Y)? */ *([0-9]{2,3})(?: *Y)?(?: *V *(?:AC|~)?)?", re.I)
"""Both voltages of a system, as on a nameplate: ``230/400``, ``208Y/120`` or ``415/240 V AC``."""
_NAMEPLATE_RATIOS = (Decimal("1.7"), Decimal(2))
"""The two differ by 1.73 in a wye system, and by 2 in a delta system with a centre tap."""
_VOLTAGE_RANGE = re.compile(r"(?<![0-9.])([0-9]{2,3}) *V? *[-\u2013] *([0-9]{3})(?![0-9.])", re.I)
"""The voltages that a PDU accepts, as on its nameplate: ``200-240V``."""
_RANGE_RATIO_MAX = 1.25
"""A wider range spans several systems, and so does not tell which one the rack has."""
_SQRT_3 = Decimal(3).sqrt()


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
    low_voltage_ratio: Decimal | None = field(default=None, repr=False)
    """How far the voltage can fall below `volts`. None if not given; 0 is then assumed."""

    @property
    def rating_watts(self) -> int:
        """The power at the full rated current, rounded down."""
        return int(self._lowest_volt_amps * (self.power_factor or 1))

    @property
    def continuous_watts(self) -> int:
        """The power that the breaker may carry continuously, rounded down."""
        return int(self.rating_watts * (self.continuous_factor or _CONTINUOUS_RATIO))

    @property
    def continuous_amps(self) -> Decimal:
        """The current that the breaker may carry continuously."""
        return self.amps * (self.continuous_factor or _CONTINUOUS_RATIO)

    @property
    def _volt_amps(self) -> Decimal:
        if self.phases == 1:
            return self.amps * self.volts
        return self.amps * self.volts * (3 if self.is_line_to_neutral else _SQRT_3)

    @property
    def _lowest_volt_amps(self) -> Decimal:
        """A supply draws constant power, so its current rises as the voltage falls."""
        return self._volt_amps * (1 - (self.low_voltage_ratio or 0))

    @property
    def line_volts(self) -> Decimal:
        """The voltage between two lines of a three-phase circuit."""
        return self.volts * _SQRT_3 if self.is_line_to_neutral else self.volts

    @property
    def neutral_volts(self) -> Decimal:
        """The voltage between a line and neutral."""
        return self.volts if self.is_line_to_neutral else self.volts / _SQRT_3

    @property
    def voltage_warning(self) -> str | None:
        """A warning about a voltage that is valid, but probably a mistake."""
        if self.phases == 3 and self.is_line_to_neutral and 200 <= self.volts <= 208:
            return (
                f"{self.volts:f} V line to neutral is rare, and gives 1.73 times the rating of the "
                f"usual {self.volts:f} V circuit. Unless the lines are {self.line_volts:.0f} V "
                f"apart, write {self.volts:f} without LN"
            )
        return None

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
        low_voltage = "none (assumed; see --low-voltage)"
        lowest_volt_amps = f"{int(self._lowest_volt_amps):,} VA"
        if self.low_voltage_ratio is not None:
            drop_percent = (self.low_voltage_ratio * 100).normalize()
            low_voltage = f"{volt_amps} - {drop_percent:f}% = {lowest_volt_amps}"
        lines = [
            f"BREAKER, {'three-phase' if self.phases == 3 else 'single-phase'}",
            "",
            f"circuit     {product} = {volt_amps}",
            f"low voltage {low_voltage}",
            f"rating      {lowest_volt_amps} x power factor {factor} = {rating}",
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
    low_voltage: str | None = None,
) -> Breaker:
    """Parse a breaker's options. `volts` may end in LL or LN, or be a pair or range.

    Raises:
        PowerCommandError: a value is invalid, or the voltage is ambiguous.
    """
    # A suffix such as "LL", "L-N" or "line to neutral" says where the voltage is measured.
    current = _read("--breaker", amps, parse_amps, "1", "6300")
    volts = _VOLTAGE_RANGE.sub(_lowest_of_range, volts)
    if phases == 3:  # a delta system has only the voltage between its lines
        volts = _DELTA.sub("LL", volts.strip())
    volts = _nameplate_volts(volts, phases)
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
        low_voltage_ratio=(
            None
            if low_voltage is None
            else _read("--low-voltage", low_voltage, parse_ratio, "0", "0.2")
        ),
    )


def _lowest_of_range(match: re.Match[str]) -> str:
    """Return the voltage that gives the fewest watts, so that the breaker holds at all of them."""
    low, high = sorted(map(int, match.groups()))
    return str(low) if high <= _RANGE_RATIO_MAX * low else match[0]


def _nameplate_volts(text: str, phases: int) -> str:
    """Return the line-to-line voltage of a nameplate's pair, and any other text unchanged."""
    pair = _NAMEPLATE.fullmatch(text.strip())
    if pair is None:
        return text
    low, high = sorted(map(int, pair.groups()))
    lowest_ratio, highest_ratio = _NAMEPLATE_RATIOS
    if not lowest_ratio * low <= high <= highest_ratio * low:
        problem = "is not the two voltages of one system; write the one that the rack has"
    elif phases == 1:
        problem = (
            f"is ambiguous for one phase: write {low} if the load is between a line and neutral, "
            f"or {high}LL if it is between two lines"
        )
    else:
        return f"{high}LL"
    raise PowerCommandError(f"--volts {shortened(text)!r} {problem}", is_usage=True)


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

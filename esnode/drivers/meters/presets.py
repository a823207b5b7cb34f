"""Where PDUs report their active input power, according to the vendors' MIBs.

A PDU is a rack's power distribution unit, and a MIB documents a vendor's SNMP objects. An SNMP
table is read one *column* at a time by *walking* the column's OID. The OIDs here are relative to
`ENTERPRISES`, so each starts with the vendor's number. The second argument of `_column` converts
the value to watts.
"""

from collections.abc import Callable, Mapping
from functools import partial

ENTERPRISES = "1.3.6.1.4.1"
RARITAN_ACTIVE_POWER = ".5"
RARITAN_DIGITS = range(10)
TRUTH_VALUE_FALSE = 2
EATON_TOTAL = 4
_VERTIV_AVAILABILITY = "21239.5.2.3.1.1.5"
_VERTIV_UNAVAILABLE = (0, 2)
"""`pduMainAvail`: unavailable, partially unavailable."""

Rows = dict[str, float | None]
Walk = Callable[[str], Rows]
"""Returns a column below `ENTERPRISES`, by row index."""
Table = Callable[[Walk], Rows]
"""Returns watts by OID. The rows add up to the PDU and its linked units."""


def _watts(column: str, rows: Rows, scale: float = 1) -> Rows:
    """Scale rows. A negative value means that the PDU has no such measurement."""
    return {
        f"{ENTERPRISES}.{column}.{index}": None if value is None or value < 0 else value * scale
        for index, value in rows.items()
    }


def _column(column: str, scale: float = 1) -> Table:
    return lambda walk: _watts(column, walk(column), scale)


def _raritan(measurements: str, digits_column: str, walk: Walk) -> Rows:
    """Read active power from a Raritan measurement table.

    Column 2 says whether a value is available, and column 4 holds it. A row's index ends with the
    sensor type. `digits_column` gives the number of decimal places in each value.
    """
    digits = walk(digits_column)
    available = walk(f"{measurements}.2")
    rows: Rows = {}
    for index, value in walk(f"{measurements}.4").items():
        if index.endswith(RARITAN_ACTIVE_POWER):
            places = digits.get(index)
            is_valid = places in RARITAN_DIGITS and available.get(index) != TRUTH_VALUE_FALSE
            rows[index] = value / 10 ** (places or 0) if is_valid and value is not None else None
    return _watts(f"{measurements}.4", rows)


def _eaton_phases(walk: Walk) -> Rows:
    """Read the phase table, in which an input's total row replaces its phases."""
    column = "534.6.6.7.3.4.1.4"
    kinds = walk("534.6.6.7.3.4.1.2")
    inputs: dict[str, Rows] = {}
    for index, value in walk(column).items():
        inputs.setdefault(index.rpartition(".")[0], {})[index] = value
    chosen: Rows = {}
    for rows in inputs.values():
        phases = {index: value for index, value in rows.items() if kinds.get(index) != EATON_TOTAL}
        total = _watts(column, {index: rows[index] for index in rows.keys() - phases.keys()})
        has_total = any(watts is not None for watts in total.values())
        chosen |= total if has_total or not phases else _watts(column, phases)
    return chosen


def _vertiv(column: str, walk: Walk, *, is_by_unit: bool) -> Rows:
    """Read a column whose rows a lost unit leaves at 0 W. Phase rows do not name their unit."""
    units = walk(_VERTIV_AVAILABILITY)
    lost = {index for index, state in units.items() if state in _VERTIV_UNAVAILABLE}
    rows = walk(column)
    if lost:
        rows |= dict.fromkeys(lost if is_by_unit else rows)
    return _watts(column, rows)


def _geist_phases(walk: Walk) -> Rows:
    """Read `ctrl3ChIECRealPowerA` to `C`."""
    columns = [f"21239.2.25.1.{number}" for number in (10, 18, 26)]
    return {oid: watts for column in columns for oid, watts in _column(column)(walk).items()}


PRESETS: Mapping[str, tuple[Table, ...]] = {
    "apc": (
        _column("318.1.1.26.4.3.1.5", 10),  # rPDU2 devices
        _column("318.1.1.26.6.3.1.7", 10),  # rPDU2 phases
        _column("318.1.1.12.1.16"),  # rPDU
        _column("318.1.1.30.2.1.1.7"),  # Easy PDU devices
        _column("318.1.1.30.4.2.1.6"),  # Easy PDU phases
        _column("318.1.1.32.2.4.1.4"),  # NetShelter Advanced devices
        _column("318.1.1.32.3.4.1.7"),  # NetShelter Advanced phases
    ),
    "raritan": (
        partial(_raritan, "13742.6.5.2.3.1", "13742.6.3.3.4.1.7"),  # inlets
        partial(_raritan, "13742.6.5.2.4.1", "13742.6.3.3.6.1.7"),  # poles
        _column("13742.4.1.3.1.3"),  # first-generation PX
    ),
    "servertech": (
        _column("1718.4.1.3.3.1.3"),  # Sentry4 cords
        _column("1718.4.1.5.3.1.8"),  # Sentry4 phases
        _column("1718.3.2.2.1.12"),  # Sentry3 infeeds, which show a lost tower
        _column("1718.3.1.6"),  # Sentry3 system
    ),
    "vertiv": (
        partial(_vertiv, "21239.5.2.3.1.1.9", is_by_unit=True),
        partial(_vertiv, "21239.5.2.3.2.1.12", is_by_unit=False),
        _geist_phases,
    ),
    "eaton": (
        _column("534.6.6.7.3.5.1.4"),  # ePDU G3 inputs
        _eaton_phases,
        _column("534.7.1.2.1.1.5"),  # inputs of the nLogic-based line
    ),
}
"""Alternative tables in order of preference. Only one is used, since they repeat each other."""

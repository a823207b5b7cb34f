"""Parsers for `--filter 'rack=r01 and draw>3k'` and `--sort -draw`.

Conditions are joined by ``and`` and ``or`` (``and`` binds tighter) and may begin with ``not``. An
unknown number matches only ``COLUMN=-``.
"""

import re
from collections.abc import Callable, Sequence
from operator import itemgetter

from cluster.base.structs import dataclass
from esnode.base.text import UNKNOWN
from esnode.views.text.cluster_text import Units
from esnode.views.text.tables.columns import Column
from esnode.views.text.tables.measures import Measure
from esnode.views.text.tables.rows import AnyRow

type Condition[RowT: AnyRow = AnyRow] = Callable[[RowT], bool]

_TOKEN = re.compile(
    r"\s*(?:(?P<joint>and|or|not)(?=\s|$)"
    r"|(?P<name>[A-Za-z%]+)\s*(?P<sign>!=|<=|>=|=|<|>|~)\s*(?P<value>\"[^\"]*\"|'[^']*'|[^\s]+))",
    re.IGNORECASE,
)
"""Matches a keyword, or one condition such as ``draw>3k`` or ``name="a b"``."""
_PART = re.compile(r"\d+/\d+")
"""Matches a part of a total, such as ``7/8``."""


class BadExpression(Exception):
    """An invalid filter, sort order or column name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SortOrder[RowT: AnyRow = AnyRow]:
    """A sort column and direction."""

    column: Column[RowT]
    is_descending: bool


def find_column[RowT: AnyRow = AnyRow](name: str, columns: Sequence[Column[RowT]]) -> Column[RowT]:
    """Look up a column by name, ignoring case.

    Raises:
        BadExpression: there is no such column.
    """
    for column in columns:
        if column.name.lower() == name.strip().lower():
            return column
    choices = ", ".join(column.name.lower() for column in columns)
    raise BadExpression(f"no column {name.strip()!r}; there are {choices}")


def parse_order[RowT: AnyRow = AnyRow](
    text: str, columns: Sequence[Column[RowT]]
) -> SortOrder[RowT]:
    """Parse ``COLUMN``, or ``-COLUMN`` for descending order.

    Raises:
        BadExpression: there is no such column.
    """
    written = text.strip()
    return SortOrder(
        column=find_column(written.removeprefix("-"), columns),
        is_descending=written.startswith("-"),
    )


def sort_rows[RowT: AnyRow = AnyRow](
    rows: Sequence[RowT], order: SortOrder[RowT] | None
) -> list[RowT]:
    """Sort rows; unknown values come last in both directions."""
    if order is None:
        return list(rows)
    values = list(zip(map(order.column.read, rows), rows, strict=True))
    known = [(value, row) for value, row in values if value is not None]
    known.sort(key=itemgetter(0), reverse=order.is_descending)
    return [row for _, row in known] + [row for value, row in values if value is None]


def parse_filter[RowT: AnyRow = AnyRow](
    text: str, columns: Sequence[Column[RowT]]
) -> Condition[RowT]:
    """Compile a filter expression into a row predicate.

    Raises:
        BadExpression: the expression is invalid.
    """
    # The filter holds if all conditions of any one alternative do.
    alternatives: list[list[Condition[RowT]]] = [[]]
    # Conditions must alternate with `and` or `or`. Each `not` inverts the next condition.
    is_negated = False
    wants_condition = True
    position = 0
    while text[position:].strip():
        token = _TOKEN.match(text, position)
        if token is None:
            raise BadExpression(_syntax_error(text, position))
        joint = (token["joint"] or "").lower()
        if joint == "not" and wants_condition:
            is_negated = not is_negated
        elif joint in ("and", "or") and not wants_condition:
            if joint == "or":
                alternatives.append([])
            wants_condition = True
        elif not joint and wants_condition:
            column = find_column(token["name"], columns)
            condition = _condition(column, token["sign"], token["value"].strip("\"'"))
            alternatives[-1].append(_negated(condition) if is_negated else condition)
            is_negated = False
            wants_condition = False
        else:
            raise BadExpression(_syntax_error(text, position))
        position = token.end()
    if wants_condition:
        raise BadExpression(_syntax_error(text, position))
    return lambda row: any(all(condition(row) for condition in all_of) for all_of in alternatives)


def _negated[RowT: AnyRow = AnyRow](condition: Condition[RowT]) -> Condition[RowT]:
    return lambda row: not condition(row)


def _syntax_error(text: str, position: int) -> str:
    where = text[position:].strip()[:30]
    before = f"at {where!r}" if where else "at its end"
    return f"--filter {before}: write e.g. 'rack=r01 and state!=alive', 'draw>3k or flags~stale'"


def _condition[RowT: AnyRow = AnyRow](
    column: Column[RowT], sign: str, operand: str
) -> Condition[RowT]:
    if operand == UNKNOWN:
        if sign not in ("=", "!="):
            raise BadExpression(
                f"--filter: {column.name.lower()}{sign}- : unknown values support only = and !="
            )
        return lambda row: (column.read(row) is None) is (sign == "=")
    if column.measure is not None:
        return _figure_condition(column, column.measure, sign, operand)

    def holds(row: RowT) -> bool:
        value = column.read(row)
        if value is None and sign != "!=":
            return False
        # A cell can show a more specific word than the document has, and either selects the row.
        if sign in ("=", "!=") and column.write(row, Units.AUTO).lower() == operand.lower():
            return sign == "="
        return _text_holds(str(value or ""), sign, operand)

    return holds


def _figure_condition[RowT: AnyRow = AnyRow](
    column: Column[RowT], measure: Measure, sign: str, operand: str
) -> Condition[RowT]:
    """Return the predicate for `COLUMN SIGN OPERAND` on a numeric column. No unknown
    value matches.
    """
    number = measure.read(operand)
    is_printed = measure.is_of_total and bool(_PART.fullmatch(operand)) and sign in ("=", "!=")
    if sign == "~" or (number is None and not is_printed):
        written = f"{column.name.lower()}{sign}{operand}"
        reason = (
            "~ applies to text columns only"
            if sign == "~"
            else f"{operand!r} is not a valid value for this column"
        )
        raise BadExpression(f"--filter {written!r}: {reason}; write e.g. {measure.examples}")

    def holds(row: RowT) -> bool:
        value = column.read(row)
        if not isinstance(value, float):
            return False
        if sign in ("=", "!="):  # also match the rounded value that the table shows
            shown = column.write(row, Units.AUTO).strip("~?")
            is_same = value == number or operand in (shown, shown.rstrip("W%°C"))
            return is_same is (sign == "=")
        return number is not None and _compared(value, sign, number)

    return holds


def _compared(value: float, sign: str, operand: float) -> bool:
    match sign:
        case "<":
            return value < operand
        case "<=":
            return value <= operand
        case ">":
            return value > operand
        case _:
            return value >= operand


def _text_holds(value: str, sign: str, operand: str) -> bool:
    value = value.lower()
    operand = operand.lower()
    match sign:
        case "=":
            return value == operand
        case "!=":
            return value != operand
        case "~":
            return operand in value
        case "<" | "<=":
            return value < operand or (sign == "<=" and value == operand)
        case _:
            return value > operand or (sign == ">=" and value == operand)

"""Column definitions of the cluster tables, used for display, sorting and filtering.

A row is one node or rack of the cluster status. The helpers build a `Column` from the path of keys
that leads to its value in the row. A column's `keeps` is its priority on a narrow screen.

A rack's *verdict* sums up whether its budget is enforced (its *protection*), and how much the
budget slows its jobs. A rack without a verdict has only the totals under `power`.
"""

from collections.abc import Callable, Mapping
from typing import Any, TypeAlias

from cluster.base.members import CURRENT_MEMBER_STATES, RESPONDING_STATES, UNREACHABLE_STATES
from cluster.base.structs import dataclass, replace
from esnode.base.text import UNKNOWN, percent, short_duration
from esnode.model.documents.cluster import MemberStatus, RackStatus
from esnode.views.text.cluster_text import (
    Units,
    cell_text,
    celsius,
    count,
    figure,
    find,
    of_total,
    quantity,
    watts,
    whole_figure,
)
from esnode.views.text.free_gpus import is_partial_sum
from esnode.views.text.power.states import is_reserve_low
from esnode.views.text.power.verdict import protection_text
from esnode.views.text.tables.measures import (
    CELSIUS,
    NUMBER,
    PART,
    PERCENT,
    SECONDS,
    WATTS,
    Measure,
)
from esnode.views.text.tables.rows import AnyRow

Row: TypeAlias = Mapping[str, Any]
"""One node or rack of the document."""
Key: TypeAlias = float | str | None
"""A sort and filter key; None means unknown."""

ALWAYS = 99
"""Priority of a column that is never hidden."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Column[RowT: AnyRow = AnyRow]:
    """One column of a table.

    `write` formats a row's cell, and `read` returns the value by which the row is sorted and
    filtered.
    """

    name: str
    write: Callable[[RowT, Units], str]
    read: Callable[[RowT], Key]
    is_right: bool = False
    measure: Measure | None = None
    """The kind of quantity; None for a text column."""
    is_wide: bool = False
    """Shown only with --wide or --columns."""
    keeps: int = 9
    """Priority: the lowest is hidden first when the table does not fit."""
    is_flexible: bool = False
    """May be truncated, down to `characters_min`."""
    characters_min: int = 8
    is_hidden_if_empty: bool = False
    """For a figure that most tables have for no row."""


def _text(name: str, *path: str, **options: Any) -> Column:
    def read(row: Row) -> Key:
        value = find(row, *path)
        return None if value is None or value == "" else str(value)

    return Column(name=name, write=lambda row, _: cell_text(find(row, *path)), read=read, **options)


def _modes_text(row: Row) -> str | None:
    """Give the most common control mode and then the exceptions, as in `observe power=enforce`."""
    modes = find(row, "control_modes")
    if not modes:
        return None
    usual = max(modes.values(), key=list(modes.values()).count)
    names = {"power_control": "power", "enforcement_mode": "policy"}
    exceptions = (
        f"{names.get(key, key.removeprefix('control_'))}={mode}"
        for key, mode in modes.items()
        if mode != usual
    )
    return " ".join((usual, *exceptions))


def _number(
    name: str,
    write: Callable[[object], str],
    *path: str,
    measure: Measure = NUMBER,
    **options: Any,
) -> Column:
    return Column(
        name=name,
        write=lambda row, _: write(find(row, *path)),
        read=lambda row: figure(find(row, *path)),
        is_right=True,
        measure=measure,
        **options,
    )


def _reported(name: str, write: Callable[[object], str], *path: str, **options: Any) -> Column:
    """A column of a self-reported number, marked stale if the node is unresponsive."""
    column = _number(name, write, *path, **options)
    return replace(column, write=lambda row, units: _as_last_known(row, column.write(row, units)))


def _quantity(
    name: str, write: Callable[[float], str], *path: str, scale: float = 1.0, **options: Any
) -> Column:
    """A column of a percentage or a temperature, with marks for estimated and stale values.

    `scale` converts the value to the figure on the screen, which sorting and filtering then use.
    """
    unit = "°C" if write is celsius else "%"

    def read(row: Row) -> Key:
        value = figure(find(row, *path, "value"))
        return None if value is None else scale * value

    return Column(
        name=name,
        write=lambda row, units: quantity(
            find(row, *path),
            lambda value: write(value) + (unit if units is Units.AUTO else ""),
            is_last_known=is_silent_row(row),
        ),
        read=read,
        is_right=True,
        measure=CELSIUS if write is celsius else PERCENT,
        **options,
    )


def _watts(name: str, *path: str, **options: Any) -> Column:
    def write(row: Row, units: Units) -> str:
        return quantity(
            find(row, *path),
            lambda value: watts_word(value, units),
            is_last_known=is_silent_row(row),
        )

    return Column(
        name=name,
        write=write,
        read=lambda row: figure(find(row, *path, "value")),
        is_right=True,
        measure=WATTS,
        **options,
    )


def watts_word(value: float, units: Units) -> str:
    """Format watts as one word, so that scripts can split rows. A fixed unit is left out."""
    return watts(value, units) + ("W" if units is Units.AUTO else "")


def _rack_watts(name: str, key: str, verdict_key: str, **options: Any) -> Column[RackStatus]:
    """A column of a rack's watts: those of its verdict, or else its totals."""
    column = _watts(name, "watts", **options)

    def narrowed(row: RackStatus) -> Row:
        return {"watts": _rack_quantity(row, key, verdict_key)}

    of_rack: Column[RackStatus] = column
    return replace(
        of_rack,
        write=lambda row, units: column.write(narrowed(row), units),
        read=lambda row: column.read(narrowed(row)),
    )


def _rack_quantity(row: RackStatus, key: str, verdict_key: str) -> Any:
    total = find(row, "power", key)
    if (value := find(row, "verdict", verdict_key)) is None:
        return total
    verdict = row["verdict"]
    is_inexact = verdict["is_draw_estimated"] or not verdict["is_draw_complete"]
    if verdict_key == "headroom_watts":
        is_inexact = is_inexact or verdict.get("is_headroom_upper_bound", False)
    return {
        "value": value,
        "age_seconds": find(total, "age_seconds"),
        "estimated": verdict_key in ("draw_watts", "headroom_watts") and is_inexact,
    }


def _usable_watts(name: str, **options: Any) -> Column[RackStatus]:
    """A column of a rack's usable watts, marked if they are only an upper bound."""
    column: Column[RackStatus] = _watts(name, "power", "usable_watts", **options)

    def write(row: RackStatus, units: Units) -> str:
        is_bound = column.read(row) is not None and is_reserve_low(row.get("verdict"))
        return ("<=" if is_bound else "") + column.write(row, units)

    return replace(column, write=write)


def _protection(row: RackStatus) -> str | None:
    return protection_text(row["verdict"]) if "verdict" in row else None


def _slowdown(row: RackStatus) -> float | None:
    """Return the worst slowdown in percent; 0 only if every node reports that none is capped."""
    if not (verdict := row.get("verdict")):
        return None
    if (ratio := verdict.get("worst_slowdown_ratio")) is not None:
        return float(100 * ratio)
    return 0.0 if verdict.get("is_work_complete") and not verdict["throttled_job_count"] else None


def is_silent_row(row: Row) -> bool:
    """Whether the node's values are only the last known ones. Racks go stale by age only."""
    return row.get("state") in UNREACHABLE_STATES


def _last_seen_text(row: MemberStatus) -> str:
    """Format the time since the node's last message."""
    return "self" if row.get("is_asked") is True else short_duration(row.get("last_heard_seconds"))


def _as_last_known(row: Row, text: str) -> str:
    """Append ``?`` to a value of an unresponsive node."""
    return f"{text}?" if is_silent_row(row) and UNKNOWN not in text else text


def _score_text(value: object) -> str:
    """Format a score with at most two decimals and no leading zero."""
    number = figure(value)
    if number is None:
        return UNKNOWN
    return f"{number:.2f}".removeprefix("0") if number % 1 else f"{number:.0f}"


def _milliseconds(value: object) -> str:
    seconds = figure(value)
    return UNKNOWN if seconds is None else f"{seconds * 1000:.1f}ms"


def _flags(row: MemberStatus) -> list[str]:
    validity = find(row, "certificate", "validity")
    ended = [f"certificate-{validity}"] if validity in ("ending", "ended", "not-yet") else []
    accusers = row.get("accusers") or []
    accused = [f"suspected-by-{len(accusers)}"] if accusers else []
    return [cell_text(flag) for flag in row.get("flags") or []] + accused + ended


def _budget_ratio(row: RackStatus) -> float | None:
    """Return a rack's draw as a fraction of its budget, or of a lower limit or fallback."""
    draw = figure(find(_rack_quantity(row, "draw_watts", "draw_watts"), "value"))
    budget = figure(find(row, "verdict", "limit_watts"))
    budget = budget or whole_figure(find(row, "power", "budget_watts"))
    return None if draw is None or not budget else draw / budget


def _responsive_count(row: RackStatus) -> float | None:
    parts = [figure(find(row, "nodes", state)) for state in RESPONDING_STATES]
    known = [part for part in parts if part is not None]
    return sum(known) if known else None


def _member_count(row: RackStatus) -> float | None:
    """Count the nodes that have neither left nor been removed."""
    parts = [figure(find(row, "nodes", state)) for state in CURRENT_MEMBER_STATES]
    known = [part for part in parts if part is not None]
    return sum(known) if known else None


def _healthy_gpu_count(row: RackStatus) -> float | None:
    total = figure(find(row, "gpus", "total"))
    unhealthy = figure(find(row, "gpus", "unhealthy"))
    return None if total is None or unhealthy is None else total - unhealthy


def _rack_gpus(row: RackStatus) -> str:
    text = of_total(_healthy_gpu_count(row), find(row, "gpus", "total"))
    return f"~{text}" if text != UNKNOWN and is_partial_sum(row.get("gpus")) else text


def _source(row: RackStatus) -> str:
    source = row.get("source")
    if source in (None, "none"):
        return UNKNOWN
    age = short_duration(row.get("age_seconds"))
    return f"{cell_text(source)}, {age} old" if age != UNKNOWN else cell_text(source)


NODE_COLUMNS: tuple[Column[MemberStatus], ...] = (
    _text("NODE", "name", keeps=ALWAYS),
    _text("RACK", "rack", keeps=12),
    Column(
        name="STATE",
        write=lambda row, _: "stopped" if row.get("is_stopped") else cell_text(row.get("state")),
        read=lambda row: row.get("state"),
        keeps=ALWAYS,
    ),
    Column(
        name="SEEN",
        write=lambda row, _: _last_seen_text(row),
        read=lambda row: figure(row.get("last_heard_seconds")),
        is_right=True,
        measure=SECONDS,
        keeps=14,
    ),
    _text("VER", "version", keeps=4),
    _watts("DRAW", "power", "draw_watts", keeps=16),
    _watts("CAP", "power", "cap_watts", keeps=13),
    Column(
        name="GPU",
        write=lambda row, _: _as_last_known(
            row, of_total(find(row, "gpus", "healthy"), find(row, "gpus", "total"))
        ),
        read=lambda row: figure(find(row, "gpus", "healthy")),
        is_right=True,
        measure=PART,
        keeps=13,
    ),
    _quantity("UTIL", percent, "gpus", "utilization_ratio", scale=100.0, keeps=10),
    _quantity("VRAM", percent, "gpus", "memory_used_ratio", scale=100.0, keeps=7),
    _quantity("TMAX", celsius, "gpus", "temperature_max_celsius", keeps=11),
    _reported("JOBS", count, "jobs", "running", keeps=9),
    _reported("SCORE", _score_text, "score", is_wide=True, keeps=5),
    Column(
        name="FLAGS",
        write=lambda row, _: ",".join(_flags(row)) or UNKNOWN,
        read=lambda row: ",".join(_flags(row)) or None,
        keeps=15,
        is_flexible=True,
        characters_min=18,
    ),
    _watts("GPUCAP", "gpus", "cap_watts", is_wide=True, keeps=3),
    _watts("LIMIT", "power", "limit_watts", is_wide=True, keeps=1),
    _text("ADDRESS", "address", is_wide=True, keeps=3),
    Column(
        name="ID",
        write=lambda row, _: str(row.get("id"))[:8],
        read=lambda row: str(row.get("id")),
        is_wide=True,
        keeps=3,
    ),
    _number("EPOCH", count, "epoch", is_wide=True, keeps=1),
    _number("SEQ", count, "sequence", is_wide=True, keeps=1),
    _number("RTT", _milliseconds, "round_trip_seconds", measure=SECONDS, is_wide=True, keeps=2),
    _number("FLAPS", _score_text, "flaps_ratio", is_wide=True, keeps=2),
    _number("SINCE", short_duration, "state_seconds", measure=SECONDS, is_wide=True, keeps=2),
    _text("SOURCE", "power", "draw_watts", "source", is_wide=True, keeps=2),
    Column(
        name="MODES",
        write=lambda row, _: cell_text(_modes_text(row)),
        read=_modes_text,
        is_wide=True,
        keeps=3,
    ),
    Column(
        name="ENDS",
        write=lambda row, _: cell_text(find(row, "certificate", "ends_at"))[:10],
        read=lambda row: find(row, "certificate", "ends_at"),
        is_wide=True,
        keeps=2,
    ),
)

RACK_COLUMNS: tuple[Column[RackStatus], ...] = (
    _text("RACK", "id", keeps=ALWAYS),
    Column(
        name="NODES",
        write=lambda row, _: of_total(_responsive_count(row), _member_count(row)),
        read=_responsive_count,
        is_right=True,
        measure=PART,
        keeps=15,
    ),
    _rack_watts("DRAW", "draw_watts", "draw_watts", keeps=18),
    _rack_watts("BUDGET", "budget_watts", "budget_watts", keeps=17),
    _rack_watts("LIMIT", "limit_watts", "limit_watts", keeps=17, is_hidden_if_empty=True),
    Column(
        name="%",
        write=lambda row, _: UNKNOWN if (share := _budget_ratio(row)) is None else percent(share),
        read=lambda row: None if (share := _budget_ratio(row)) is None else 100 * share,
        is_right=True,
        measure=PERCENT,
        keeps=7,
    ),
    _rack_watts("CAP", "cap_watts", "caps_watts", keeps=9),
    _rack_watts("PEAK", "peak_watts", "peak_watts", keeps=14),
    _usable_watts("USABLE", keeps=12),
    _watts("RESERVED", "power", "reserved_watts", keeps=6),
    Column(
        name="PROTECTION",
        write=lambda row, _: cell_text(_protection(row)),
        read=_protection,
        keeps=19,
    ),
    Column(
        name="SLOWER",
        write=lambda row, _: UNKNOWN if (worst := _slowdown(row)) is None else f"{worst:.0f}%",
        read=_slowdown,
        is_right=True,
        measure=PERCENT,
        keeps=13,
    ),
    _text("STATE", "state", keeps=ALWAYS),
    Column(
        name="GPUS",
        write=lambda row, _: _rack_gpus(row),
        read=_healthy_gpu_count,
        is_right=True,
        measure=PART,
        keeps=8,
    ),
    _quantity("TMAX", celsius, "temperature_max_celsius", keeps=7),
    Column(
        name="SOURCE",
        write=lambda row, _: _source(row),
        read=lambda row: row.get("source"),
        is_wide=True,
        keeps=5,
        is_flexible=True,
    ),
    _rack_watts("HEADROOM", "headroom_watts", "headroom_watts", is_wide=True, keeps=2),
    _watts("STRANDED", "power", "stranded_watts", is_wide=True, keeps=3),
    _text("SPEAKER", "speaker", is_wide=True, keeps=2),
)

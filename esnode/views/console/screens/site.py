"""The tree of rows and feeds on the Rack Power screen."""

from typing import Any, cast

from cluster.base.structs import replace
from esnode.views.console.graphics import Graphic, bar
from esnode.views.console.store import View
from esnode.views.console.table import Table
from esnode.views.console.theme import GREEN, RED
from esnode.views.text.power.site_tree import (
    indented_name,
    needs_attention,
    notes_of,
    overview_rows,
)
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Row

COLUMNS = (
    replace(fields.text("DOMAIN", "name", keeps=ALWAYS), write=lambda row, _: row["name"]),
    fields.draw_column(),
    fields.watts("CAPS", "caps_watts", keeps=1),
    fields.watts("BUDGET", "budget_watts"),
    fields.text("GRADE", "grade", keeps=2),
    fields.text("NOTE", "note", keeps=6),
)


def site_tables(view: View) -> list[Table]:
    """Return the table of the budgets above racks, if there are any."""
    rows = [
        cast("dict[str, Any]", row)
        | {"name": indented_name(row), "note": notes_of(row), "is_bad": needs_attention(row)}
        for row in overview_rows(view.require_cluster())
    ]
    table: Table = Table(
        "Rows and feeds",
        COLUMNS,
        rows,
        level=lambda row: "critical" if row["is_bad"] else "",
        graphics={"■ DRAW □ CAP": _bar},
    )
    return [table] if rows else []


def _bar(row: Row) -> Graphic:
    scale = row["peak_watts"] or row["budget_watts"]
    return bar(row["draw_watts"], row["caps_watts"], scale, RED if row["is_bad"] else GREEN)

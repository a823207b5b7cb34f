"""The Node Overview screen, which needs no agent."""

from esnode.model.documents.overview import OverviewFinding, OverviewKey
from esnode.views.console.panels import Page
from esnode.views.console.store import MACHINE, View
from esnode.views.console.table import Table
from esnode.views.text.node_overview import TABLES

_LAYOUT: tuple[tuple[OverviewKey, ...], ...] = (
    ("agent", "peers"),
    ("gpus",),
    ("engines",),
    ("disks",),
    ("warnings",),
)


def page(view: View) -> Page:
    """The sections of `esnode node overview`."""
    document = view.require(MACHINE)

    def table(key: OverviewKey) -> Table[OverviewFinding]:
        return Table(
            TABLES[key].title,
            TABLES[key].columns,
            document[key]["rows"],
            caption=f"read on {document['hostname']}" if key == "agent" else "",
            empty=TABLES[key].empty,
            notes=[(note["text"], note["level"]) for note in document[key]["notes"]],
            level=lambda row: row["level"],
        )

    return [[table(key) for key in row] for row in _LAYOUT]

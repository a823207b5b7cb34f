"""What a key does on a table row. Screens return these values, and the application acts on them."""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from esnode.views.text.tables.rows import AnyRow


class Subject(NamedTuple):
    """A node, rack or job."""

    id: str
    name: str


class Route(NamedTuple):
    """A screen to open."""

    screen: str
    node: Subject | None = None
    """None is the node of the connected agent."""
    subject: Subject | None = None


class Expand(NamedTuple):
    """Expand or collapse a row of a tree."""

    key: str


class RunCommand(NamedTuple):
    """Run an `esnode` command after confirmation."""

    question: str
    effect: str
    arguments: tuple[str, ...]


class SetSwitches(NamedTuple):
    """Change collector switches in the agent's configuration file after confirmation."""

    question: str
    changes: Mapping[str, bool]
    caution: str = ""


Intent = Route | Expand | RunCommand | SetSwitches


class RowKey[RowT: AnyRow = AnyRow](NamedTuple):
    """A key that applies to the selected row."""

    key: str
    label: str
    intent: Callable[[RowT], Intent | None]
    writes: bool = False
    """Hidden and ignored in a read-only console."""

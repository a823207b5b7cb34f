"""Formatting shared by power previews and the power status."""

from collections.abc import Sequence

from esnode.base.text import UNKNOWN
from esnode.views.text.cluster_text import cell_text
from esnode.views.text.text import table


def change_of(before: int | None, after: int | None) -> str:
    """Format a signed difference."""
    return UNKNOWN if before is None or after is None else f"{after - before:+,}"


def name_or(name: object, otherwise: str) -> str:
    """Return a node's name, or a placeholder in parentheses."""
    return f"({otherwise})" if name in (None, "") else cell_text(name)


def figures(
    rows: Sequence[tuple[str, str, str]], *, right: Sequence[int] = (1,), indent: str = "  "
) -> str:
    """Align rows of label, value and comment."""
    text = table(("", "", ""), rows, right=right)
    return "\n".join(indent + line for line in text.splitlines()[1:])

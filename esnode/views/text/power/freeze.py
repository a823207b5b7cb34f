"""Describes a freeze in one line."""

from esnode.base.times import utc_text
from esnode.model.documents.cluster import FreezeStatus
from esnode.views.text.cluster_text import cell_text, figure


def freeze_line(freeze: FreezeStatus | None) -> str:
    """Say what is frozen, since when, by whom and why; empty without a freeze."""
    if not freeze:
        return ""
    place = f"rack {freeze['rack']}" if freeze["rack"] else "all racks"
    if freeze["except_racks"]:
        place += f" except {', '.join(freeze['except_racks'])}"
    since = utc_text(figure(freeze["since_unix_seconds"]) or 0)
    return cell_text(
        f"FROZEN {place}, by operator '{freeze['operator']}' since {since}: {freeze['reason']}"
    )

"""Describes a freeze in one line."""

from esnode.display.cluster_text import cell_text, figure
from esnode.readings.schemas.cluster import FreezeStatus
from esnode.runtime.times import utc_text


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

"""Reads a power domain's highest recorded minute, which includes the load that only its meter sees.

The recorded draw of `esnode power capacity` is the sum of the nodes and the declared static loads.
Equipment without a slot is in neither, so that sum alone cannot show that the budget was kept.
"""

from collections.abc import Sequence
from contextlib import suppress
from math import ceil
from typing import NamedTuple

from esnode.base.clock import unix_seconds
from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable
from esnode.client.routes import fetch
from esnode.insights.history.minutes.series import MAXIMUM_DRAW, MINUTE_DRAW, PARTIAL_DRAW
from esnode.model.routes.node import MINUTE_HISTORY
from esnode.model.routes.route import Query
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.forecast.track import RackDraw

_NODES_MAX = 3
"""Every node records its whole domain, so a few cover each other's outages."""
_SECONDS_MAX = 7 * 86_400
_POINTS_MAX = 500


class HighestMinute(NamedTuple):
    """A domain's mean draw over 60 s."""

    watts: float
    at_ms: int


def read_highest_minute(
    endpoint: AgentEndpoint, domain_id: str, members: Sequence[InventoryNode], draw: RackDraw
) -> HighestMinute | None:
    """Return the highest minute in the period of `draw`; None if no member has recorded one."""
    end_ms = draw.start_ms + len(draw.watts) * draw.step_ms
    query: Query = {
        "metric": f"{MINUTE_DRAW},{PARTIAL_DRAW},{MAXIMUM_DRAW}",
        "seconds": max(1, min(_SECONDS_MAX, ceil(unix_seconds() - draw.start_ms / 1000))),
        "points": _POINTS_MAX,
    }
    minutes: list[HighestMinute] = []
    for node in [node for node in members if node.is_reporting][:_NODES_MAX]:
        with suppress(AgentRefused, AgentUnreachable):
            document = fetch(endpoint, MINUTE_HISTORY, query={**query, "node": node.name})
            minutes += (
                HighestMinute(watts, int(at_ms))
                for series in document["series"]
                if series["labels"].get("domain") == domain_id
                for at_ms, watts in series["points"]
                # The first points are left out, because their minutes may have begun earlier.
                if draw.start_ms + 2 * 60_000 <= at_ms <= end_ms + 60_000
            )
    return max(minutes, default=None)

"""The caps that a domain's members reported before one of them fell silent.

Under a peak, a busy node's cap is well below its share. If that node is the only silent member, it
has either died, and its hardware keeps the cap, or it hears no member. A node that hears no member
raises its cap no further than its allowance or its own recent caps. Either way, the others can
count the node at those caps. They cannot tell a crashed server from a dead agent, so they never
assume that its draw has stopped.

Several silent members may still hear each other, and raise their caps unseen. Each of them
therefore counts at the most that it can draw, until it reports again.

A raise in a node's last moments is never reported. So this bounds only the mean draw; the peak,
limits and fallbacks bound the caps without it.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from cluster.base.ids import NodeId

_PEER_SECONDS = 20.0
"""A varying cap counts at its highest of this long, which covers most unreported raises."""
_OWN_SECONDS = 10.0
"""Shorter, so that a node allows itself no cap that its peers have forgotten."""


class ReportedCap(NamedTuple):
    """A node's cap at the inlet; None if the node could not confirm one."""

    watts: float | None
    at_seconds: float


class RecentCaps:
    """Each member's last reports, including this node's own."""

    def __init__(self) -> None:
        self._reports: dict[NodeId, deque[ReportedCap]] = {}

    def record(self, caps: Mapping[NodeId, ReportedCap]) -> None:
        """Add the members' latest reports."""
        for node_id, cap in caps.items():
            reports = self._reports.setdefault(node_id, deque())
            if not reports or cap.at_seconds > reports[-1].at_seconds:
                reports.append(cap)
            while cap.at_seconds - reports[0].at_seconds > _PEER_SECONDS:
                reports.popleft()

    def distrust(self, nodes: Iterable[NodeId]) -> None:
        """Make these nodes' caps unknown until they report again."""
        for reports in filter(None, map(self._reports.get, nodes)):
            reports[-1] = reports[-1]._replace(watts=None)

    def of_peer(self, node_id: NodeId) -> float | None:
        """Return the cap at which a silent member counts; None if it is unknown."""
        reports = self._reports.get(node_id)
        if not reports or reports[-1].watts is None:
            return None
        return max(report.watts for report in reports if report.watts is not None)

    def known_to_peers(self, own_id: NodeId, contact_seconds: float) -> float:
        """Return this node's highest cap before its last contact with a member; 0 without one."""
        caps = (
            report.watts
            for report in self._reports.get(own_id, ())
            if report.watts is not None and 0 <= contact_seconds - report.at_seconds <= _OWN_SECONDS
        )
        return max(caps, default=0.0)

"""Reads the states of another rack's nodes from one of its members."""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING

import trio

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId, RackId
from cluster.base.members import MemberState
from cluster.node.member_state import state_of
from cluster.status.report import NodeReport, decode_report
from cluster.status.wire import decode_node_state
from cluster.transport.connection import StreamFailed
from esnode.federation.calls import Call
from esnode.federation.reports import RACK_REPORTS
from esnode.federation.status.document import ReportedNodeState

if TYPE_CHECKING:
    from cluster.gossip.view import MemberView
    from cluster.node.host import ClusterHost

DETAIL_SECONDS = 1.5
"""Timeout per rack, from its turn on; half the timeout of `cluster status`."""
CACHE_SECONDS = 1.0
"""Response cache lifetime."""
TRIES = 2
"""The most members of one rack that a read asks."""
CONCURRENT_REQUESTS_MAX = 16
REPORTS_PER_MEMBER = 2
"""Reports decoded per locally known member: allows for a larger remote view, but bounds work."""


@dataclass(slots=True)
class _Rack:
    """The last response of one rack."""

    reports: tuple[NodeReport, ...] = ()
    answered_seconds: float = -math.inf
    asked_seconds: float = -math.inf
    silent: NodeId | None = None
    """The member that last failed to answer."""
    lock: trio.Lock = field(default_factory=trio.Lock)


def read_seconds_max(racks_count: int) -> float:
    """Return how long a read takes beyond `DETAIL_SECONDS` if no rack answers."""
    rounds = math.ceil(racks_count / CONCURRENT_REQUESTS_MAX)
    return DETAIL_SECONDS * rounds if rounds > 1 else 0.0


class RackReader:
    """Asks every requested rack. Concurrent callers share the responses."""

    def __init__(self) -> None:
        self._racks: defaultdict[RackId, _Rack] = defaultdict(_Rack)
        self._request_limiter = trio.CapacityLimiter(2 * CONCURRENT_REQUESTS_MAX)

    async def read(
        self, host: ClusterHost, racks: Mapping[RackId, Sequence[MemberView]]
    ) -> dict[NodeId, ReportedNodeState]:
        """Ask the racks in order. Ages count to the start, so a long read makes nothing stale."""
        started_seconds = host.now
        own_rack = host.keys.identity.rack
        states: dict[NodeId, ReportedNodeState] = {}

        async def ask_in_turn(names: Iterable[RackId], cached_since: float) -> None:
            for name in names:
                rack = self._racks[name]
                async with rack.lock:
                    # Failures are cached too, so the next caller does not wait again.
                    if name != own_rack and rack.asked_seconds < cached_since:
                        await self._ask(host, rack, racks[name])
                states.update(_states(rack, racks[name], started_seconds))

        async def ask_all(names: Sequence[RackId], cached_since: float) -> None:
            waiting = iter(names)  # shared, so each rack goes to the next free task
            async with trio.open_nursery() as nursery:
                for _ in names[:CONCURRENT_REQUESTS_MAX]:
                    nursery.start_soon(ask_in_turn, waiting, cached_since)

        cached_since = started_seconds - CACHE_SECONDS
        await ask_all(list(racks), cached_since)
        if read_seconds_max(len(racks)):
            # Among many racks, some member has always just failed, so retry once, uncached.
            unanswered = [
                name for name in racks if self._racks[name].answered_seconds < cached_since
            ]
            await ask_all(unanswered[:CONCURRENT_REQUESTS_MAX], math.inf)
        return states

    async def _ask(self, host: ClusterHost, rack: _Rack, members: Sequence[MemberView]) -> None:
        """Ask live members of a rack, the most reliable first, until one answers."""
        preference = (MemberState.ALIVE, MemberState.DEGRADED)
        candidates = [
            member for member in members if member.status in preference and member.address
        ]
        candidates.sort(
            key=lambda member: (
                member.node_id == rack.silent,
                preference.index(member.status),
                member.node_id,
            )
        )
        async with self._request_limiter:
            with trio.move_on_after(DETAIL_SECONDS):
                for member in candidates[:TRIES]:
                    # Mark it silent first: a timeout leaves this block without a result.
                    previously_silent = rack.silent
                    rack.silent = member.node_id
                    reports = await request_reports(host, member, RACK_REPORTS, len(members) + 1)
                    if reports is not None:
                        rack.reports = reports
                        rack.answered_seconds = host.now
                        rack.silent = previously_silent
                        break
        rack.asked_seconds = host.now


def _states(
    rack: _Rack, members: Sequence[MemberView], now: float
) -> Iterator[tuple[NodeId, ReportedNodeState]]:
    """Yield the gossiped states, then the reported ones, which replace them."""
    for member in members:
        if state := state_of(member):
            yield (
                member.node_id,
                ReportedNodeState(state=state, age_seconds=member.state_age_seconds),
            )
    member_ids = {member.node_id for member in members}
    response_age_seconds = max(0.0, now - rack.answered_seconds)
    for report in rack.reports:
        # Trust a member's reports only for its own rack.
        if report.state is None or report.node_id not in member_ids:
            continue
        try:
            state = decode_node_state(report.state)
        except Malformed:
            continue
        age = (
            None
            if report.state_age_seconds is None
            else report.state_age_seconds + response_age_seconds
        )
        yield report.node_id, ReportedNodeState(state=state, age_seconds=age)


async def request_reports(
    host: ClusterHost, member: MemberView, call: Call[None, Iterable[bytes]], members_count: int
) -> tuple[NodeReport, ...] | None:
    """Return a member's valid reports; None if the request fails."""
    if member.address is None:
        return None
    try:
        parts = await call.ask_at(host.ask, member.address, None)
    except StreamFailed:
        return None
    reports = []
    for part in islice(parts, REPORTS_PER_MEMBER * members_count):
        try:
            reports.append(decode_report(part))
        except Malformed:
            continue
        if len(reports) % 256 == 0:
            await trio.lowlevel.checkpoint()
    return tuple(reports)

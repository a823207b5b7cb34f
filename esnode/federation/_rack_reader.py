"""Reads the states of another rack's nodes from one of its members."""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

import trio

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId, RackId
from cluster.gossip.effects import MemberStatus
from cluster.gossip.view import MemberView
from cluster.node.host import ClusterHost
from cluster.node.member_state import state_of
from cluster.rack.report import RACK, NodeReport, decode_report
from cluster.rack.wire import decode_node_state
from cluster.transport.connection import StreamFailed
from esnode.federation.status import ReportedNodeState

DETAIL_SECONDS = 1.5
"""Timeout per rack, from its turn on; half the timeout of `cluster status`."""
CACHE_SECONDS = 1.0
"""Response cache lifetime."""
TRIES = 2
CONCURRENT_REQUESTS_MAX = 16
REPORTS_PER_MEMBER = 2
"""Reports decoded per locally known member: allows for a larger remote view, but bounds work."""


@dataclass(slots=True)
class _Rack:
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
        self._places = trio.CapacityLimiter(2 * CONCURRENT_REQUESTS_MAX)

    async def read(
        self, host: ClusterHost, racks: Mapping[RackId, Sequence[MemberView]]
    ) -> dict[NodeId, ReportedNodeState]:
        """Ask the racks in order. Ages count to the start, so a long read makes nothing stale."""
        began, own = host.now, host.keys.identity.rack
        states: dict[NodeId, ReportedNodeState] = {}

        async def ask_some(names: Iterable[RackId], cached_since: float) -> None:
            for name in names:
                async with (rack := self._racks[name]).lock:
                    # Failures are cached too, so the next caller does not wait again.
                    if name != own and rack.asked_seconds < cached_since:
                        await self._ask(host, rack, racks[name])
                states.update(_states(rack, racks[name], began))

        async def ask_all(names: Sequence[RackId], cached_since: float) -> None:
            waiting = iter(names)
            async with trio.open_nursery() as nursery:
                for _ in names[:CONCURRENT_REQUESTS_MAX]:
                    nursery.start_soon(ask_some, waiting, cached_since)

        oldest = began - CACHE_SECONDS
        await ask_all(list(racks), oldest)
        if read_seconds_max(len(racks)):  # among many racks, some member has always just failed
            late = [one for one in racks if self._racks[one].answered_seconds < oldest]
            await ask_all(late[:CONCURRENT_REQUESTS_MAX], math.inf)
        return states

    async def _ask(self, host: ClusterHost, rack: _Rack, members: Sequence[MemberView]) -> None:
        """Ask live members of a rack, the most reliable first, until one answers."""
        fine = (MemberStatus.ALIVE, MemberStatus.DEGRADED)
        here = [member for member in members if member.status in fine and member.address]
        here.sort(key=lambda one: (one.node_id == rack.silent, fine.index(one.status), one.node_id))
        async with self._places:
            with trio.move_on_after(DETAIL_SECONDS):
                for member in here[:TRIES]:
                    before, rack.silent = rack.silent, member.node_id
                    reports = await request_reports(host, member, RACK, len(members) + 1)
                    if reports is not None:
                        rack.reports, rack.answered_seconds, rack.silent = reports, host.now, before
                        break
        rack.asked_seconds = host.now


def _states(
    rack: _Rack, members: Sequence[MemberView], now: float
) -> Iterator[tuple[NodeId, ReportedNodeState]]:
    for one in members:
        if state := state_of(one):
            yield one.node_id, ReportedNodeState(state=state, age_seconds=one.state_age_seconds)
    inside, passed = {one.node_id for one in members}, max(0.0, now - rack.answered_seconds)
    for report in rack.reports:
        # Trust a member's reports only for its own rack.
        if report.state is None or report.node_id not in inside:
            continue
        try:
            state = decode_node_state(report.state)
        except Malformed:
            continue
        age = None if report.state_age_seconds is None else report.state_age_seconds + passed
        yield report.node_id, ReportedNodeState(state=state, age_seconds=age)


async def request_reports(
    host: ClusterHost, member: MemberView, kind: str, members_count: int
) -> tuple[NodeReport, ...] | None:
    """Return a member's valid reports; None if the request fails."""
    if member.address is None:
        return None
    try:
        parts = await host.ask(member.address, kind)
    except StreamFailed:
        return None
    reports = []
    for part in parts[: REPORTS_PER_MEMBER * members_count]:
        try:
            reports.append(decode_report(part))
        except Malformed:
            continue
        if len(reports) % 256 == 0:
            await trio.lowlevel.checkpoint()
    return tuple(reports)

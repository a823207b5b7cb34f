"""Cluster-wide view: gossip for the local rack, an RPC to one live member of each other rack.

Requests have deadlines, and concurrent callers share the responses. An unresponsive rack is shown
from its last gossiped summary.
"""

import math
from collections import Counter, deque
from collections.abc import Mapping, Sequence
from dataclasses import field
from typing import Any

import trio

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId, RackId
from cluster.base.structs import dataclass, replace
from cluster.gossip.effects import MemberStatus
from cluster.gossip.view import GossipView, MemberView
from cluster.identity.operator_log import cached_per_log
from cluster.node.host import ClusterHost
from cluster.node.member_state import state_of
from cluster.rack.declarations import divided_domains
from cluster.rack.domain_ids import domain_argument, is_rack_domain
from cluster.rack.freeze import active_freezes, freeze_of
from cluster.rack.ledger.domain_config import domain_configs_of
from cluster.rack.model import NodeState, RackState
from cluster.rack.report import RACK, VIEW, NodeReport, decode_report
from cluster.rack.wire import decode_node_state, decode_rack_state
from cluster.transport.connection import StreamFailed
from esnode.federation.discovery import ScrapeTargets
from esnode.federation.freeze_status import describe_freeze
from esnode.federation.reports import address_line, admission_line
from esnode.federation.service import ClusterService
from esnode.federation.status import (
    ClusterSnapshot,
    RemoteView,
    ReportedNodeState,
    describe_cluster,
    describe_one_rack,
    disagreements,
)
from esnode.federation.status_warnings import ClusterFaults
from esnode.power.admin.cuts import budgets_before_cuts
from esnode.power.report.status_rack import slots_of
from esnode.power.report.status_remote import SCHEMA as POWER_SCHEMA
from esnode.power.report.status_remote import (
    RemoteNodeReport,
    describe_nested_domains,
    describe_remote_rack_power,
)
from esnode.readings.schemas.cluster import ClusterStatus
from esnode.runtime.clock import unix_seconds
from esnode.runtime.documents import Document

DETAIL_SECONDS = 1.5
"""Timeout per rack; half the timeout of `cluster status`."""
CACHE_SECONDS = 1.0
"""Response cache lifetime."""
VIEW_EXPIRY_SECONDS = 30.0
"""Cached views older than this are discarded; they are normally refreshed much earlier."""
REPORTS_PER_SECOND_MAX = 10_000
"""Rate limit for collecting all views, which any client can request and which is quadratic."""
_divided_domains = cached_per_log(lambda log: divided_domains(log.records))
TRIES = 2
CONCURRENT_REQUESTS_MAX = 16
VIEW_SECONDS = 1.0
"""Timeout for one member's view."""
VIEWS_SECONDS = 1.5
"""Timeout for all views. Members that were skipped are queried on the next request."""
REPORTS_PER_MEMBER = 2
"""Reports decoded per locally known member: allows for a larger remote view, but bounds work."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Detail:
    reports: tuple[NodeReport, ...] = field(repr=False)
    at_seconds: float


class ClusterView:
    """Builds cluster, rack and power status documents from gossip and peer RPCs."""

    def __init__(self, peering: ClusterService) -> None:
        self._cluster = peering
        self._details: dict[RackId, _Detail] = {}
        self._asked_seconds: dict[RackId, float] = {}
        self._views: dict[NodeId, tuple[float, RemoteView]] = {}
        """(request time, response) by member."""
        self._views_seconds = -math.inf
        self._targets = ScrapeTargets()
        self._asking = trio.Lock()
        self._places = trio.CapacityLimiter(CONCURRENT_REQUESTS_MAX)

    async def document(self, *, is_everybody_asked: bool = False) -> ClusterStatus:
        """Return the cluster status document, or raise `NotInCluster`."""
        known = await self._know()
        views = await self._ask_everybody() if is_everybody_asked else None
        return describe_cluster(known, views)

    async def scrape_targets(self) -> list[Document]:
        """Return the members as Prometheus target groups, or raise `NotInCluster`."""
        return self._targets.describe(await self._know())

    async def rack_document(self, rack: str) -> Document | None:
        """Return a rack's status; None if the rack is unknown. May raise `NotInCluster`."""
        return describe_one_rack(await self._know(), RackId(rack))

    async def power_document(self, rack: str) -> Document | None:
        """Return a rack's or other domain's power; None if unknown. May raise `NotInCluster`."""
        known = await self._know()
        if domains := [one for one in known.domains if one["currency"].lower() == rack]:
            return {
                "schema": POWER_SCHEMA, "rack": rack, "is_answered": True, "rack_meter": None,
                "is_governed": True, "currencies": domains,
            }  # fmt: skip
        host = self._cluster.running()
        nodes = _reports_by_rack(known).get(RackId(rack))
        if nodes is None:
            return None
        document = describe_remote_rack_power(
            RackId(rack),
            domain_configs_of(host.peer.roster.log),
            nodes,
            host.peer.roster.limit_log.limits,
            unix_seconds(),
        )
        freeze = freeze_of(known.troubles.freezes, rack)
        return document if freeze is None else {**document, "freeze": describe_freeze(freeze)}

    async def _know(self) -> ClusterSnapshot:
        host = self._cluster.running()
        await self._ask_racks(host)
        # The host may have changed during the requests.
        host = self._cluster.running()
        view = host.view()
        gossip = view.gossip
        now = unix_seconds()
        configs = domain_configs_of(host.peer.roster.log)
        known = ClusterSnapshot(
            view=view,
            own=host.keys.identity,
            cluster_name=host.keys.authority.name,
            address=host.address,
            observed_address=host.observed_elsewhere(),
            own_state=self._cluster.own_state or NodeState(agent_version=""),
            told=self._reported_states(host, gossip),
            summaries=_summaries(gossip),
            troubles=ClusterFaults(
                shared_names=view.shared_names,
                alarms=view.alarms,
                waiting=view.waiting,
                disk=host.disk_error,
                losses=host.losses,
                has_answer_since_loss=not host.peer.sync_timer.has_lost_records,
                streams=None
                if any(member.is_here for member in gossip.members)
                else host.last_failure,
                address_line=address_line(host, self._cluster.bind_host),
                admission_line=admission_line(host),
                is_unanswered=gossip.is_isolated,
                is_contested=gossip.is_contested,
                now_unix_seconds=now,
                operators=tuple(host.peer.roster.log.operators.values()),
                freezes=active_freezes(host.peer.roster.log),
            ),
            now_unix_seconds=now,
            power=self._cluster.rack_power,
            slots={
                RackId(domain_argument(domain_id)): slots_of(config)
                for domain_id, config in configs.items()
                if is_rack_domain(domain_id)
            },
        )
        caps_watts, racks, reports = {}, {}, _reports_by_rack(known)
        limits = host.peer.roster.limit_log.limits
        for rack, nodes in reports.items():
            power = describe_remote_rack_power(rack, configs, nodes, limits, now)
            budgets: Any = power["currencies"]
            racks.update({rack: budgets[0]} if budgets else {})
            if budgets and budgets[0]["caps_watts"] is not None:
                caps_watts[rack] = budgets[0]["caps_watts"]
        return replace(
            known,
            caps_watts=caps_watts,
            domains=describe_nested_domains(configs, reports, limits, now),
            rack_domains=racks,
            divided=_divided_domains(host.peer.roster.log),
            cuts=budgets_before_cuts(host.peer.roster.log),
        )

    def _reported_states(
        self, host: ClusterHost, gossip: GossipView
    ) -> Mapping[NodeId, ReportedNodeState]:
        reported: dict[NodeId, ReportedNodeState] = {}
        for member in gossip.members:
            state = state_of(member)
            if state is not None:
                reported[member.node_id] = ReportedNodeState(
                    state=state, age_seconds=member.state_age_seconds
                )
        racks = {member.node_id: member.rack for member in gossip.members}
        for rack, detail in self._details.items():
            passed = host.now - detail.at_seconds
            for report in detail.reports:
                state = _read_state(report)
                # Trust a member's reports only for its own rack.
                if state is not None and racks.get(report.node_id) == rack:
                    age = None
                    if report.state_age_seconds is not None:
                        age = report.state_age_seconds + passed
                    reported[report.node_id] = ReportedNodeState(state=state, age_seconds=age)
        return reported

    async def _ask_racks(self, host: ClusterHost) -> None:
        async with self._asking:
            racks: dict[RackId, list[MemberView]] = {}
            everybody = host.view().gossip.members
            members_count = len(everybody) + 1
            for member in everybody:
                if member.rack != host.keys.identity.rack:
                    racks.setdefault(member.rack, []).append(member)
            self._details = {
                rack: detail for rack, detail in self._details.items() if rack in racks
            }
            async with trio.open_nursery() as nursery:
                for rack, members in racks.items():
                    # Failures are cached too, so the next caller does not wait again.
                    if host.now - self._asked_seconds.get(rack, -math.inf) > CACHE_SECONDS:
                        nursery.start_soon(self._ask_rack, host, rack, members, members_count)

    async def _ask_rack(
        self, host: ClusterHost, rack: RackId, members: Sequence[MemberView], members_count: int
    ) -> None:
        """Ask live members of a rack, the most reliable first, until one answers."""
        fine = (MemberStatus.ALIVE, MemberStatus.DEGRADED)
        here = [member for member in members if member.status in fine and member.address]
        here.sort(key=lambda member: (member.status is not MemberStatus.ALIVE, member.node_id))
        with trio.move_on_after(DETAIL_SECONDS):
            async with self._places:
                for member in here[:TRIES]:
                    reports = await _request_reports(host, member, RACK, members_count)
                    if reports is not None:
                        self._details[rack] = _Detail(reports=reports, at_seconds=host.now)
                        break
        self._asked_seconds[rack] = host.now

    async def _ask_everybody(self) -> list[RemoteView]:
        """Return each member's view with its age; refreshed less often in large clusters."""
        async with self._asking:
            host = self._cluster.running()
            if host.now - self._views_seconds > CACHE_SECONDS:
                await self._ask_members(host)
                self._views_seconds = host.now
            views = []
            for member in host.view().gossip.members:
                if member.is_here:
                    nothing = RemoteView(node_id=member.node_id, name=member.name)
                    at_seconds, view = self._views.get(member.node_id, (None, nothing))
                    age = None if at_seconds is None else host.now - at_seconds
                    views.append(replace(view, age_seconds=age))
            return sorted(views, key=lambda view: (view.name, view.node_id))

    async def _ask_members(self, host: ClusterHost) -> None:
        """Refresh stale views, oldest first, until the deadline."""
        gossip = host.view().gossip
        statuses = {member.node_id: str(member.status) for member in gossip.members}
        statuses[gossip.node_id] = str(MemberStatus.ALIVE)
        kept_seconds = max(CACHE_SECONDS, len(statuses) ** 2 / REPORTS_PER_SECOND_MAX)
        oldest = host.now - max(VIEW_EXPIRY_SECONDS, 2 * kept_seconds)
        self._views = {
            node_id: entry for node_id, entry in self._views.items() if entry[0] > oldest
        }

        def asked_seconds(member: MemberView) -> float:
            return self._views.get(member.node_id, (-math.inf,))[0]

        async def ask_one(member: MemberView) -> None:
            reports = None
            with trio.move_on_after(VIEW_SECONDS):
                reports = await _request_reports(host, member, VIEW, len(statuses))
            there = {report.node_id: report for report in reports or ()}
            digest = there[member.node_id].view_digest if member.node_id in there else None
            peer_statuses = {node_id: report.status for node_id, report in there.items()}
            view = RemoteView(
                node_id=member.node_id,
                name=member.name,
                digest=digest,
                is_same=digest == host.standing().digest,
                sees=Counter(peer_statuses.values()),
                disagreements=disagreements(peer_statuses, statuses),
            )
            self._views[member.node_id] = host.now, view

        async def ask_some() -> None:
            while waiting:
                await ask_one(waiting.popleft())

        due = [
            member
            for member in gossip.members
            if member.is_here and host.now - asked_seconds(member) > kept_seconds
        ]
        waiting = deque(sorted(due, key=asked_seconds))
        with trio.move_on_after(VIEWS_SECONDS):
            async with trio.open_nursery() as nursery:
                for _ in range(CONCURRENT_REQUESTS_MAX):
                    nursery.start_soon(ask_some)


def _reports_by_rack(known: ClusterSnapshot) -> dict[RackId, dict[NodeId, RemoteNodeReport]]:
    """The latest state of every node that has reported one, by rack."""
    own = RemoteNodeReport(name=known.own.name, state=known.own_state, age_seconds=0.0)
    racks = {known.own.rack: {known.own.node_id: own}}
    for member in known.view.gossip.members:
        nodes = racks.setdefault(member.rack, {})
        reported = known.reported.get(member.node_id)
        if reported is not None and reported.age_seconds is not None:
            nodes[member.node_id] = RemoteNodeReport(
                name=member.name, state=reported.state, age_seconds=reported.age_seconds
            )
    return racks


async def _request_reports(
    host: ClusterHost, member: MemberView, kind: str, members_count: int
) -> tuple[NodeReport, ...] | None:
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
    return tuple(reports)


def _read_state(report: NodeReport) -> NodeState | None:
    if report.state is None:
        return None
    try:
        return decode_node_state(report.state)
    except Malformed:
        return None


def _summaries(gossip: GossipView) -> dict[RackId, tuple[NodeId, RackState, float]]:
    summaries = {}
    for rack, view in gossip.racks.items():
        try:
            state = decode_rack_state(view.payload)
        except Malformed:
            continue
        summaries[rack] = (view.speaker, state, view.age_seconds)
    return summaries

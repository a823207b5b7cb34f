"""Cluster-wide view: gossip for the local rack, an RPC to one live member of each other rack.

An unresponsive rack is shown from its last gossiped summary. Documents are built in steps.
"""

import math
from collections import Counter, deque
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache, partial
from typing import Any, cast

import trio

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId, RackId
from cluster.base.structs import replace
from cluster.gossip.effects import MemberStatus
from cluster.gossip.view import MemberView, RackView
from cluster.identity.limit_records import TemporaryLimit
from cluster.identity.operator_log import cached_per_log
from cluster.node.host import ClusterHost
from cluster.rack._summary_pace import is_paced
from cluster.rack.declarations import declaration_of, divided_domains
from cluster.rack.domain_ids import domain_argument, is_rack_domain, rack_domain_id
from cluster.rack.freeze import active_freezes, freeze_of
from cluster.rack.ledger.domain_config import DomainConfig, domain_configs_of
from cluster.rack.ledger.nesting import contained_racks, fixed_racks
from cluster.rack.model import NodeState, RackState
from cluster.rack.report import VIEW
from cluster.rack.units import PowerDomainId
from cluster.rack.wire import decode_rack_state
from esnode.federation._all_clear import cleared
from esnode.federation._rack_reader import (
    CACHE_SECONDS,
    CONCURRENT_REQUESTS_MAX,
    RackReader,
    request_reports,
)
from esnode.federation._rack_reader import DETAIL_SECONDS as DETAIL_SECONDS
from esnode.federation._rack_reader import REPORTS_PER_MEMBER as REPORTS_PER_MEMBER
from esnode.federation._rack_reader import TRIES as TRIES
from esnode.federation._tcp_probe import TcpProbe
from esnode.federation.discovery import ScrapeTargets
from esnode.federation.freeze_status import describe_freeze
from esnode.federation.reports import address_line, admission_line
from esnode.federation.service import ClusterService
from esnode.federation.status import (
    ClusterSnapshot,
    RemoteView,
    ReportedNodeState,
    _cluster_steps,
    _rack_steps,
    disagreements,
)
from esnode.federation.status_warnings import ClusterFaults
from esnode.power._wiring.domains import NO_WIRING, SignedWiring, rack_tag_in, signed_wiring
from esnode.power.admin.cuts import budgets_before_cuts
from esnode.power.report.status_rack import slots_of
from esnode.power.report.status_remote import SCHEMA as POWER_SCHEMA
from esnode.power.report.status_remote import (
    RemoteNodeReport,
    describe_nested_domains,
    describe_remote_rack_power,
)
from esnode.readings.schemas.cluster import ClusterStatus
from esnode.readings.schemas.power import DomainStatus
from esnode.runtime._steps import Steps, mapped
from esnode.runtime._turns import in_turns
from esnode.runtime.clock import unix_seconds
from esnode.runtime.documents import Document

VIEW_EXPIRY_SECONDS = 30.0
"""Cached views older than this are discarded; they are normally refreshed much earlier."""
REPORTS_PER_SECOND_MAX = 10_000
"""Rate limit for collecting all views, which any client can request and which is quadratic."""
_Reports = Mapping[RackId, Mapping[NodeId, RemoteNodeReport]]
_Configs = Mapping[PowerDomainId, DomainConfig]
_divided_domains = cached_per_log(
    lambda log: divided_domains(log.records),
    lambda divided, log: None if declaration_of(log.records[-1]) else divided,
)
VIEW_SECONDS = 1.0
"""Timeout for one member's view."""
VIEWS_SECONDS = 1.5
"""Timeout for all views. Members that were skipped are queried on the next request."""


class ClusterView:
    """Builds cluster, rack and power status documents from gossip and peer RPCs."""

    def __init__(self, cluster_service: ClusterService) -> None:
        self._cluster = cluster_service
        self._reader = RackReader()
        self._scraped_epochs: dict[NodeId, int] = {}
        """The incarnation of each member whose metrics endpoint is known."""
        self._views: dict[NodeId, tuple[float, RemoteView]] = {}
        """(request time, response) by member."""
        self._views_seconds = -math.inf
        self._tcp_probe = TcpProbe()
        self._targets = ScrapeTargets()
        self._asking = trio.Lock()

    async def document(
        self, *, is_everybody_asked: bool = False, detailed: Collection[str] | None = None
    ) -> ClusterStatus:
        """Return the cluster status document, or raise `NotInCluster`.

        With `detailed`, a large cluster lists only the nodes of the racks that need attention, and
        of the racks that `detailed` names, directly or by the start of a node's name or ID.
        """
        known = await self._know(detailed)
        known = await self._tcp_probe.annotate(self._cluster.running(), known)
        views = await self._ask_everybody() if is_everybody_asked else None
        return await in_turns(_cluster_steps(known, views))

    async def scrape_targets(self) -> list[Document]:
        """Return the members as Prometheus target groups, or raise `NotInCluster`."""
        host = self._cluster.running()
        known = self._snapshot(host)
        members = known.view.gossip.members
        racks = _by_rack(members)
        if is_paced(len(racks)):  # an endpoint changes only when its agent restarts
            epochs = self._scraped_epochs
            new = (one for one in members if epochs.get(one.node_id) != one.version.epoch)
            racks = {one.rack: racks[one.rack] for one in new if one.is_live}
        states = await self._reader.read(host, racks)
        for one in members:
            if (state := states.get(one.node_id)) and (state.age_seconds or 0) <= CACHE_SECONDS:
                self._scraped_epochs[one.node_id] = one.version.epoch
        return self._targets.describe(replace(known, reported=states))

    async def rack_document(self, rack: str) -> Document | None:
        """Return a rack's status; None if the rack is unknown. May raise `NotInCluster`."""
        known = await self._know(only=RackId(rack))
        return await in_turns(_rack_steps(known, RackId(rack)))

    async def power_document(self, rack: str) -> Document | None:
        """Return a rack's or other domain's power; None if unknown. May raise `NotInCluster`."""
        host = self._cluster.running()
        roster = host.peer.roster
        configs = domain_configs_of(roster.log)
        above = [key for key in configs if key.lower() == rack and not is_rack_domain(key)]
        names = {one for key in above for one in _racks_of(host, configs[key])} or {RackId(rack)}
        racks = _by_rack(host.peer.gossip.queries.members_in(names, host.now))
        reports = self._reports(host, racks, await self._reader.read(host, racks))
        limits, now = roster.limit_log.limits, unix_seconds()
        wiring = partial(signed_wiring, roster.log)
        if above:
            domains = [_nested(key, names, configs, reports, limits, now, wiring) for key in above]
            return {
                "schema": POWER_SCHEMA, "rack": rack, "is_answered": True, "rack_meter": None,
                "is_governed": True, "currencies": domains,
            }  # fmt: skip
        if (nodes := reports.get(RackId(rack))) is None:
            return None
        document = describe_remote_rack_power(
            RackId(rack), configs, nodes, limits, now, wiring(rack)
        )
        for domain in cast("list[DomainStatus]", document["currencies"]):
            if rack == host.keys.identity.rack and (verdict := self._cluster.rack_verdict):
                domain["verdict"] = verdict
            elif _is_nested(configs, nodes):  # the other racks of its row were not read
                domain["verdict"]["usable_watts"] = None
        freeze = freeze_of(active_freezes(roster.log), rack)
        return document if freeze is None else {**document, "freeze": describe_freeze(freeze)}

    async def _know(
        self, detailed: Collection[str] | None = None, only: RackId | None = None
    ) -> ClusterSnapshot:
        """Read all racks or, in a large cluster, those that the arguments require."""
        host = self._cluster.running()
        known, roster = self._snapshot(host), host.peer.roster
        configs, limits = domain_configs_of(roster.log), roster.limit_log.limits
        gossip = known.view.gossip
        await trio.lowlevel.checkpoint()
        racks = {known.own.rack: [], **_by_rack(gossip.members)}
        summaries = await in_turns(mapped(_summary, gossip.racks.items()))
        known = replace(known, summaries=dict(filter(None, summaries)))
        found = await in_turns(mapped(partial(_racks_of, host), configs.values()))
        racks_of = dict(zip(configs, found, strict=True))
        if is_paced(len(racks)) and only:
            known = replace(known, unread_racks=frozenset(racks.keys() - {only}))
        elif is_paced(len(racks)) and detailed is not None:
            quiet, domains = await in_turns(cleared(known, configs, racks_of, limits))
            starts = tuple(filter(None, detailed))
            quiet -= {
                one.rack
                for one in gossip.members
                if one.rack in detailed
                or one.name.startswith(starts)
                or one.node_id.hex().startswith(starts)
            }
            domains = {key: one for key, one in domains.items() if quiet & racks_of[key]}
            known = replace(known, unread_racks=frozenset(quiet), summarized=domains)
        # The racks of a domain trade power, so their caps add up only if they are read together.
        order = (one for some in sorted(found, key=len, reverse=True) for one in sorted(some))
        wanted = racks.keys() - known.unread_racks
        racks = {one: racks[one] for one in (*order, *racks) if one in wanted}
        known = replace(known, reported=await self._reader.read(host, racks))
        if known.power.budget_watts is not None:
            known = replace(known, own_verdict=self._cluster.rack_verdict)
        reports = self._reports(host, racks, known.reported)
        wiring = cache(partial(signed_wiring, roster.log))
        return await in_turns(_with_power(known, configs, racks_of, reports, limits, wiring))

    def _snapshot(self, host: ClusterHost) -> ClusterSnapshot:
        """Return the members and the local faults."""
        view, now = host.view(), unix_seconds()
        gossip = view.gossip
        return ClusterSnapshot(
            view=view,
            own=host.keys.identity,
            cluster_name=host.keys.authority.name,
            address=host.address,
            observed_address=host.observed_elsewhere(),
            own_state=self._cluster.own_state or NodeState(agent_version=""),
            reported={},
            summaries={},
            faults=ClusterFaults(
                shared_names=view.shared_names,
                alarms=view.alarms,
                waiting=view.waiting,
                disk=host.disk_error,
                losses=host.losses,
                has_answer_since_loss=not host.peer.sync_timer.has_lost_records,
                streams=None
                if any(member.is_live for member in gossip.members)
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
            divided=_divided_domains(host.peer.roster.log),
            cuts=budgets_before_cuts(host.peer.roster.log),
        )

    def _reports(
        self,
        host: ClusterHost,
        racks: Mapping[RackId, Sequence[MemberView]],
        states: Mapping[NodeId, ReportedNodeState],
    ) -> _Reports:
        """The latest state of every node that has reported one, by rack."""
        own, state = host.keys.identity, self._cluster.own_state or NodeState(agent_version="")
        reports = {
            own.rack: {own.node_id: RemoteNodeReport(name=own.name, state=state, age_seconds=0.0)}
        }
        for rack, members in racks.items():
            nodes = reports.setdefault(rack, {})
            for member in members:
                if (one := states.get(member.node_id)) and one.age_seconds is not None:
                    nodes[member.node_id] = RemoteNodeReport(
                        name=member.name, state=one.state, age_seconds=one.age_seconds
                    )
        return reports

    async def _ask_everybody(self) -> list[RemoteView]:
        """Return each member's view with its age; refreshed less often in large clusters."""
        async with self._asking:
            host = self._cluster.running()
            if host.now - self._views_seconds > CACHE_SECONDS:
                await self._ask_members(host)
                self._views_seconds = host.now
            views = []
            for member in host.view().gossip.members:
                if member.is_live:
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
                reports = await request_reports(host, member, VIEW, len(statuses))
            there = {report.node_id: report for report in reports or ()}
            digest = there[member.node_id].view_digest if member.node_id in there else None
            peer_statuses = {node_id: report.status for node_id, report in there.items()}
            view = RemoteView(
                node_id=member.node_id,
                name=member.name,
                digest=digest,
                is_same=digest == host.local_status().digest,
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
            if member.is_live and host.now - asked_seconds(member) > kept_seconds
        ]
        waiting = deque(sorted(due, key=asked_seconds))
        with trio.move_on_after(VIEWS_SECONDS):
            async with trio.open_nursery() as nursery:
                for _ in range(CONCURRENT_REQUESTS_MAX):
                    nursery.start_soon(ask_some)


def _by_rack(members: Sequence[MemberView]) -> dict[RackId, list[MemberView]]:
    racks: dict[RackId, list[MemberView]] = {}
    for member in members:
        racks.setdefault(member.rack, []).append(member)
    return racks


def _racks_of(host: ClusterHost, config: DomainConfig) -> set[RackId]:
    """Return the racks whose reports describe a domain."""
    if is_rack_domain(config.domain_id):
        return {RackId(domain_argument(config.domain_id))}
    nodes = (host.peer.roster.identity_of(one.node_id) for one in config.slots if one.node_id)
    named = map(RackId, (*contained_racks(config, {}), *fixed_racks(config)))
    return {*named, *(node.rack for node in nodes if node)}


def _nested(
    key: PowerDomainId,
    racks: Collection[RackId],
    configs: _Configs,
    reports: _Reports,
    limits: Sequence[TemporaryLimit],
    now: float,
    wiring: Callable[[str], SignedWiring],
) -> DomainStatus:
    parts = {one: configs[one] for one in (key, *map(rack_domain_id, racks)) if one in configs}
    inside = {rack: reports[rack] for rack in sorted(racks) if rack in reports}
    own = wiring(min(racks)) if racks and rack_tag_in(key) else NO_WIRING
    return describe_nested_domains(parts, inside, limits, now, own)[0]


def _is_nested(configs: _Configs, nodes: Collection[NodeId]) -> bool:
    """Whether any of the nodes is under a budget that spans racks."""
    above = (one for key, one in configs.items() if not (is_rack_domain(key) or rack_tag_in(key)))
    return any(node_id in nodes for config in above for node_id in config.holders)


def _with_power(
    known: ClusterSnapshot,
    configs: _Configs,
    racks_of: Mapping[PowerDomainId, set[RackId]],
    reports: _Reports,
    limits: Sequence[TemporaryLimit],
    wiring: Callable[[str], SignedWiring],
) -> Steps[ClusterSnapshot]:
    """Grade each domain of which every rack was read."""
    slots, racks, domains, ungraded = {}, {}, [], set()
    now = known.now_unix_seconds
    for key, config in configs.items():
        rack = RackId(domain_argument(key))
        if is_rack_domain(key):
            slots[rack] = slots_of(config)
        if racks_of[key] & known.unread_racks:
            ungraded |= racks_of[key]
            continue
        if not is_rack_domain(key):
            domains.append(_nested(key, racks_of[key], configs, reports, limits, now, wiring))
        elif nodes := reports.get(rack):
            power: Any = describe_remote_rack_power(rack, configs, nodes, limits, now, wiring(rack))
            racks[rack] = power["currencies"][0]
        yield
    caps = {
        RackId(domain_argument(key)): one["caps_watts"] for key, one in known.summarized.items()
    }
    caps |= {rack: one["caps_watts"] for rack, one in racks.items()}
    return replace(
        known,
        slots=slots,
        caps_watts={rack: watts for rack, watts in caps.items() if watts is not None},
        domains=domains,
        rack_domains=racks,
        unknown_headroom=frozenset(ungraded),
    )


def _summary(
    item: tuple[RackId, RackView],
) -> tuple[RackId, tuple[NodeId, RackState, float]] | None:
    rack, view = item
    try:
        return rack, (view.speaker, decode_rack_state(view.payload), view.age_seconds)
    except Malformed:
        return None

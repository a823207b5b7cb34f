"""Cluster-wide view: gossip for the local rack, an RPC to one live member of each other rack.

An unresponsive rack is shown from its last gossiped summary. Documents are built in steps.

A member's own *view* is the status that it believes every other member to have; `?view=all`
collects and compares these. A cluster with many racks is *paced* (`is_paced`): its racks send
summaries less often, and a rack whose summary reports no problem need not be asked.

Terms:

- The *host* (`ClusterHost`) is this agent's running cluster member: its gossip, its peer RPCs and
  its list of admitted nodes (the *roster*).
"""

import math
from collections import Counter, deque
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId, RackId
from cluster.base.members import RESPONDING_STATES, MemberState
from cluster.base.structs import replace
from cluster.identity.limit_records import TemporaryLimit
from cluster.identity.operator_log import cached_per_log
from cluster.power.declarations import declaration_of, divided_domains
from cluster.power.domain_ids import domain_argument, is_rack_domain, rack_domain_id
from cluster.power.freeze import active_freezes, freeze_of
from cluster.power.ledger.domain_config import DomainConfig, domain_configs_of
from cluster.power.ledger.nesting import contained_racks, fixed_racks
from cluster.power.units import PowerDomainId
from cluster.status.model import NodeState, RackState
from cluster.status.summary_pace import is_paced
from cluster.status.wire import decode_rack_state
from esnode.base.clock import unix_seconds
from esnode.base.steps import Steps, mapped
from esnode.base.turns import in_turns
from esnode.federation.all_clear import cleared
from esnode.federation.discovery import ScrapeTargets
from esnode.federation.rack_reader import (
    CACHE_SECONDS,
    CONCURRENT_REQUESTS_MAX,
    RackReader,
    request_reports,
)
from esnode.federation.reports import VIEW_REPORTS, address_line, admission_line
from esnode.federation.service import ClusterService
from esnode.federation.status.document import (
    ClusterSnapshot,
    RemoteView,
    ReportedNodeState,
    cluster_steps,
    disagreements,
    rack_steps,
)
from esnode.federation.status.freezes import describe_freeze
from esnode.federation.status.warnings import ClusterFaults
from esnode.federation.tcp_probe import TcpProbe
from esnode.model.documents.cluster import ClusterStatus
from esnode.model.documents.membership import RackDetail, ScrapeTarget
from esnode.model.documents.power import DomainStatus
from esnode.model.documents.rack_power import RackPowerStatus
from esnode.model.domain_draw import with_draw
from esnode.model.routes.power import RACK_POWER
from esnode.power.report.domain.members import slots_of
from esnode.power.report.status_remote import (
    RemoteNodeReport,
    describe_nested_domains,
    describe_remote_rack_power,
)
from esnode.power.wiring.ids import rack_tag_in
from esnode.power.wiring.signed import NO_WIRING, SignedWiring, signed_wiring

if TYPE_CHECKING:
    from cluster.gossip.view import MemberView, RackView
    from cluster.node.host import ClusterHost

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
"""The divided domains of an operator log, cached until a new record declares a domain."""
VIEW_SECONDS = 1.0
"""Timeout for one member's view."""
VIEWS_SECONDS = 1.5
"""Timeout for all views. Members that were skipped are queried on the next request."""


class _CachedView(NamedTuple):
    asked_seconds: float
    view: RemoteView


class ClusterView:
    """Builds cluster, rack and power status documents from gossip and peer RPCs.

    `_snapshot` collects what this node knows. `_read_cluster` adds the other racks' node states
    through `RackReader`, and grades the power domains. The module `status` then formats the result.
    """

    def __init__(self, cluster_service: ClusterService) -> None:
        self._cluster = cluster_service
        self._reader = RackReader()
        self._scraped_epochs: dict[NodeId, int] = {}
        """The incarnation of each member whose metrics endpoint is known."""
        self._views: dict[NodeId, _CachedView] = {}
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
        snapshot = await self._read_cluster(detailed)
        snapshot = await self._tcp_probe.annotate(self._cluster.running(), snapshot)
        views = await self._ask_everybody() if is_everybody_asked else None
        return await in_turns(cluster_steps(snapshot, views))

    async def scrape_targets(self) -> list[ScrapeTarget]:
        """Return the members as Prometheus target groups, or raise `NotInCluster`."""
        host = self._cluster.running()
        snapshot = self._snapshot(host)
        members = snapshot.view.gossip.members
        racks = _by_rack(members)
        if is_paced(len(racks)):  # an endpoint changes only when its agent restarts
            epochs = self._scraped_epochs
            restarted = (
                member for member in members if epochs.get(member.node_id) != member.version.epoch
            )
            racks = {member.rack: racks[member.rack] for member in restarted if member.is_live}
        states = await self._reader.read(host, racks)
        for member in members:
            if (state := states.get(member.node_id)) and (state.age_seconds or 0) <= CACHE_SECONDS:
                self._scraped_epochs[member.node_id] = member.version.epoch
        return self._targets.describe(replace(snapshot, reported=states))

    async def rack_document(self, rack: str) -> RackDetail | None:
        """Return a rack's status; None if the rack is unknown. May raise `NotInCluster`."""
        snapshot = await self._read_cluster(only=RackId(rack))
        return await in_turns(rack_steps(snapshot, RackId(rack)))

    async def power_document(self, rack: str) -> RackPowerStatus | None:
        """Return a rack's or other domain's power; None if unknown. May raise `NotInCluster`."""
        host = self._cluster.running()
        roster = host.peer.roster
        configs = domain_configs_of(roster.log)
        # The name is that of a rack, unless a domain of another kind has it.
        domain_ids = [key for key in configs if key.lower() == rack and not is_rack_domain(key)]
        domain_racks = {name for key in domain_ids for name in _racks_of(host, configs[key])}
        rack_ids = domain_racks or {RackId(rack)}
        racks = _by_rack(host.peer.gossip.queries.members_in(rack_ids, host.now))
        reports = self._reports(host, racks, await self._reader.read(host, racks))
        limits = roster.limit_log.limits
        now = unix_seconds()
        wiring = partial(signed_wiring, roster.log)

        if domain_ids:
            domains = [
                _describe_nested(key, rack_ids, configs, reports, limits, now, wiring)
                for key in domain_ids
            ]
            return {
                "schema": RACK_POWER.schema,
                "rack": rack,
                "is_answered": True,
                "rack_meter": None,
                "is_governed": True,
                "currencies": domains,
            }

        if (nodes := reports.get(RackId(rack))) is None:
            return None
        document = describe_remote_rack_power(
            RackId(rack), configs, nodes, limits, now, wiring(rack)
        )
        for domain in document["currencies"]:
            if rack == host.keys.identity.rack and (verdict := self._cluster.rack_verdict):
                domain["verdict"] = with_draw(verdict, domain["total_draw"])
            elif _is_nested(configs, nodes):  # the other racks of its row were not read
                domain["verdict"]["usable_watts"] = None
        freeze = freeze_of(active_freezes(roster.log), rack)
        return document if freeze is None else {**document, "freeze": describe_freeze(freeze)}

    async def _read_cluster(
        self, detailed: Collection[str] | None = None, only: RackId | None = None
    ) -> ClusterSnapshot:
        """Read all racks or, in a large cluster, those that the arguments require.

        With `only`, just that rack is read. With `detailed`, the racks that it names (directly or
        by a node) are read, and every rack whose summary does not show that all is well.
        """
        host = self._cluster.running()
        snapshot = self._snapshot(host)
        roster = host.peer.roster
        configs = domain_configs_of(roster.log)
        limits = roster.limit_log.limits
        gossip = snapshot.view.gossip
        await trio.lowlevel.checkpoint()
        racks = {snapshot.own.rack: [], **_by_rack(gossip.members)}
        summaries = await in_turns(mapped(_decode_summary, gossip.racks.items()))
        snapshot = replace(snapshot, summaries=dict(filter(None, summaries)))
        rack_sets = await in_turns(mapped(partial(_racks_of, host), configs.values()))
        racks_of = dict(zip(configs, rack_sets, strict=True))

        is_large = is_paced(len(racks))
        if is_large and only:
            snapshot = replace(snapshot, unread_racks=frozenset(racks.keys() - {only}))
        elif is_large and detailed is not None:
            quiet, confirmed = await in_turns(cleared(snapshot, configs, racks_of, limits))
            quiet -= _named_racks(gossip.members, detailed)
            summarized = {
                domain_id: summary
                for domain_id, summary in confirmed.items()
                if quiet & racks_of[domain_id]
            }
            snapshot = replace(snapshot, unread_racks=frozenset(quiet), summarized=summarized)

        # The racks of a domain trade power, so their caps add up only if they are read together.
        largest_first = sorted(rack_sets, key=len, reverse=True)
        by_domain = (rack for rack_set in largest_first for rack in sorted(rack_set))
        wanted = racks.keys() - snapshot.unread_racks
        racks = {rack: racks[rack] for rack in (*by_domain, *racks) if rack in wanted}
        snapshot = replace(snapshot, reported=await self._reader.read(host, racks))
        if snapshot.power.budget_watts is not None:
            snapshot = replace(snapshot, own_verdict=self._cluster.rack_verdict)
        reports = self._reports(host, racks, snapshot.reported)
        wiring = partial(signed_wiring, roster.log)
        return await in_turns(_with_power(snapshot, configs, racks_of, reports, limits, wiring))

    def _snapshot(self, host: ClusterHost) -> ClusterSnapshot:
        """Return the members and the local faults."""
        from esnode.power.budgets.cuts import budgets_before_cuts

        view = host.view()
        now = unix_seconds()
        gossip = view.gossip
        has_live_peer = any(member.is_live for member in gossip.members)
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
                streams=None if has_live_peer else _stream_failure(host),
                address_line=address_line(host, self._cluster.bind_host),
                admission_line=admission_line(host),
                is_unanswered=gossip.is_isolated,
                is_contested=gossip.is_contested,
                is_discovering=host.peer.gossip.queries.is_discovering(host.now),
                now_unix_seconds=now,
                operators=tuple(host.peer.roster.log.operators.values()),
                is_expiry_enforced=self._cluster.renewer.is_expiry_enforced(),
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
        own = host.keys.identity
        state = self._cluster.own_state or NodeState(agent_version="")
        reports = {
            own.rack: {own.node_id: RemoteNodeReport(name=own.name, state=state, age_seconds=0.0)}
        }
        for rack, members in racks.items():
            nodes = reports.setdefault(rack, {})
            for member in members:
                if (reported := states.get(member.node_id)) and reported.age_seconds is not None:
                    nodes[member.node_id] = RemoteNodeReport(
                        name=member.name,
                        state=reported.state,
                        age_seconds=reported.age_seconds,
                        is_answering=member.status in RESPONDING_STATES,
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
                if not member.is_live:
                    continue
                if cached := self._views.get(member.node_id):
                    views.append(replace(cached.view, age_seconds=host.now - cached.asked_seconds))
                else:
                    views.append(RemoteView(node_id=member.node_id, name=member.name))
            return sorted(views, key=lambda view: (view.name, view.node_id))

    async def _ask_members(self, host: ClusterHost) -> None:
        """Refresh stale views, oldest first, until the deadline."""
        gossip = host.view().gossip
        statuses = {member.node_id: str(member.status) for member in gossip.members}
        statuses[gossip.node_id] = str(MemberState.ALIVE)
        # Each of N members reports on N members, so a round costs N squared reports.
        refresh_seconds = max(CACHE_SECONDS, len(statuses) ** 2 / REPORTS_PER_SECOND_MAX)
        oldest = host.now - max(VIEW_EXPIRY_SECONDS, 2 * refresh_seconds)
        self._views = {
            node_id: cached
            for node_id, cached in self._views.items()
            if cached.asked_seconds > oldest
        }

        def asked_seconds(member: MemberView) -> float:
            cached = self._views.get(member.node_id)
            return -math.inf if cached is None else cached.asked_seconds

        async def ask_one(member: MemberView) -> None:
            reports = None
            with trio.move_on_after(VIEW_SECONDS):
                reports = await request_reports(host, member, VIEW_REPORTS, len(statuses))
            by_node = {report.node_id: report for report in reports or ()}
            digest = by_node[member.node_id].view_digest if member.node_id in by_node else None
            peer_statuses = {node_id: report.status for node_id, report in by_node.items()}
            view = RemoteView(
                node_id=member.node_id,
                name=member.name,
                digest=digest,
                is_same=digest == host.local_status().digest,
                status_counts=Counter(peer_statuses.values()),
                disagreements=disagreements(peer_statuses, statuses),
            )
            self._views[member.node_id] = _CachedView(host.now, view)

        async def ask_in_turn() -> None:
            """Work through the queue. Several of these tasks run at once."""
            while waiting:
                await ask_one(waiting.popleft())

        due = [
            member
            for member in gossip.members
            if member.is_live and host.now - asked_seconds(member) > refresh_seconds
        ]
        waiting = deque(sorted(due, key=asked_seconds))
        with trio.move_on_after(VIEWS_SECONDS):
            async with trio.open_nursery() as nursery:
                for _ in range(CONCURRENT_REQUESTS_MAX):
                    nursery.start_soon(ask_in_turn)


def _by_rack(members: Sequence[MemberView]) -> dict[RackId, list[MemberView]]:
    racks: dict[RackId, list[MemberView]] = {}
    for member in members:
        racks.setdefault(member.rack, []).append(member)
    return racks


def _named_racks(members: Sequence[MemberView], names: Collection[str]) -> set[RackId]:
    """Return the racks that are named directly, or by the start of a member's name or ID."""
    prefixes = tuple(filter(None, names))
    return {
        member.rack
        for member in members
        if member.rack in names
        or member.name.startswith(prefixes)
        or member.node_id.hex().startswith(prefixes)
    }


def _racks_of(host: ClusterHost, config: DomainConfig) -> set[RackId]:
    """Return the racks whose reports describe a domain."""
    if is_rack_domain(config.domain_id):
        return {RackId(domain_argument(config.domain_id))}
    # A busway's line counts a node before the node joins it.
    node_ids = {*(slot.node_id for slot in config.slots), *config.portions.by_node}
    nodes = (host.peer.roster.identity_of(node_id) for node_id in node_ids if node_id)
    named = map(RackId, (*contained_racks(config, {}), *fixed_racks(config)))
    return {*named, *(node.rack for node in nodes if node)}


def _describe_nested(
    domain_id: PowerDomainId,
    racks: Collection[RackId],
    configs: _Configs,
    reports: _Reports,
    limits: Sequence[TemporaryLimit],
    now: float,
    wiring: Callable[[str], SignedWiring],
) -> DomainStatus:
    """Describe a domain that is not a rack: a row or feed above racks, or a phase within one."""
    related_ids = (domain_id, *map(rack_domain_id, racks))
    related = {key: configs[key] for key in related_ids if key in configs}
    rack_reports = {rack: reports[rack] for rack in sorted(racks) if rack in reports}
    rack_wiring = wiring(min(racks)) if racks and rack_tag_in(domain_id) else NO_WIRING
    return describe_nested_domains(related, rack_reports, limits, now, rack_wiring)[0]


def _is_nested(configs: _Configs, nodes: Collection[NodeId]) -> bool:
    """Whether any of the nodes is under a budget that spans racks."""
    spanning = (
        config for key, config in configs.items() if not (is_rack_domain(key) or rack_tag_in(key))
    )
    return any(node_id in nodes for config in spanning for node_id in config.holders)


def _with_power(
    snapshot: ClusterSnapshot,
    configs: _Configs,
    racks_of: Mapping[PowerDomainId, set[RackId]],
    reports: _Reports,
    limits: Sequence[TemporaryLimit],
    wiring: Callable[[str], SignedWiring],
) -> Steps[ClusterSnapshot]:
    """Grade each domain of which every rack was read."""
    slots = {}
    rack_domains = {}
    domains = []
    ungraded = set()
    now = snapshot.now_unix_seconds
    for domain_id, config in configs.items():
        rack = RackId(domain_argument(domain_id))
        if is_rack_domain(domain_id):
            slots[rack] = slots_of(config)
        if racks_of[domain_id] & snapshot.unread_racks:
            ungraded |= racks_of[domain_id]
            continue
        if not is_rack_domain(domain_id):
            domains.append(
                _describe_nested(
                    domain_id, racks_of[domain_id], configs, reports, limits, now, wiring
                )
            )
        elif nodes := reports.get(rack):
            power: Any = describe_remote_rack_power(rack, configs, nodes, limits, now, wiring(rack))
            rack_domains[rack] = power["currencies"][0]
        yield
    caps = {
        RackId(domain_argument(domain_id)): domain["caps_watts"]
        for domain_id, domain in snapshot.summarized.items()
    }
    caps |= {rack: domain["caps_watts"] for rack, domain in rack_domains.items()}
    return replace(
        snapshot,
        slots=slots,
        caps_watts={rack: watts for rack, watts in caps.items() if watts is not None},
        domains=domains,
        rack_domains=rack_domains,
        unknown_headroom=frozenset(ungraded),
    )


def _decode_summary(
    item: tuple[RackId, RackView],
) -> tuple[RackId, tuple[NodeId, RackState, float]] | None:
    rack, view = item
    try:
        return rack, (view.speaker, decode_rack_state(view.payload), view.age_seconds)
    except Malformed:
        return None


def _stream_failure(host: ClusterHost) -> str | None:
    """Return the last sync's error, unless the node is a cluster's only remaining member."""
    if host.last_failure is None:
        return None
    own_id = host.keys.identity.node_id
    has_others = any(node_id != own_id for node_id in host.peer.roster.member_ids)
    return host.last_failure if has_others or not host.is_accepted else None

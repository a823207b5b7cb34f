"""Cluster statistics for `/metrics`, read from the running host at scrape time."""

import statistics
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING

from cluster.base.members import MemberState
from cluster.node.member_state import state_of
from cluster.status.conditions import ConditionKind
from esnode.federation.service import ClusterService
from esnode.federation.status.key_expiry import latest_keys
from esnode.telemetry.metrics.model import ClusterStats, Sample

if TYPE_CHECKING:
    from cluster.gossip.view import MemberView
    from cluster.node.host import ClusterHost

_FAILED_NAMES_MAX = 10


def cluster_stats(cluster_service: ClusterService) -> ClusterStats | None:
    """Return cluster statistics, or None if the agent is not in a cluster."""
    host = cluster_service.host
    if host is None:
        return None
    identity = host.keys.identity
    gossip = host.local_status()
    statuses = host.peer.gossip.queries.statuses(host.now)
    round_trips = [
        seconds
        for member, _ in statuses
        if (seconds := member.round_trips.mean_seconds) is not None
    ]
    stopped = [member.name for member in host.rack_peers() if _is_stopped(member)]
    return ClusterStats(
        identity=(
            host.keys.authority.name,
            identity.cluster_id.hex(),
            identity.name,
            identity.node_id.hex(),
            identity.rack,
        ),
        members=_members(Counter(status for _, status in statuses)),
        failed_members=failed_members(
            (member.identity.name for member, status in statuses if status is MemberState.FAILED),
            stopped,
        ),
        stopped_rack_peers=len(stopped),
        is_isolated=gossip.is_isolated,
        epoch=gossip.version.epoch,
        health_score=gossip.health_score,
        suspicions_total=cluster_service.counts.get("suspect", 0),
        refutations_total=cluster_service.counts.get("refuted", 0),
        failures_total=cluster_service.counts.get("failed", 0),
        pauses_total=cluster_service.counts.get("pause", 0),
        round_trip_median_seconds=statistics.median(round_trips) if round_trips else None,
        round_trip_max_seconds=max(round_trips, default=None),
        loop_lag_seconds=host.datagrams.lag_seconds,
        signature_checks_total=gossip.checks_total,
        operator_records=len(host.peer.roster.log.records),
        certificate_end_time_seconds=float(identity.window.end_unix_seconds),
        is_expiry_enforced=cluster_service.renewer.is_expiry_enforced(),
        operator_key_end_times_seconds=tuple(
            ((name,), window.end_unix_seconds)
            for name, window in latest_keys(host.peer.roster.log.operators.values()).items()
        ),
        view_comparisons_total=(
            (("equal",), gossip.views_equal_total),
            (("different",), gossip.views_different_total),
        ),
        state_ages_seconds=state_ages(host.rack_peers()),
        datagrams_total=_by_direction(host, "datagrams_total"),
        datagram_bytes_total=_by_direction(host, "bytes_total"),
        datagram_errors_total=_labelled(host.datagrams.errors_total),
        rejected_total=_labelled(cluster_service.rejected_total),
        stream_requests_total=(
            *_labelled(host.stream_client.exchanges_total, "caller"),
            *_labelled(host.stream_server.requests_total, "called"),
        ),
    )


def failed_members(failed: Iterable[str], stopped: Collection[str]) -> tuple[Sample, ...]:
    """Name only a few, or a large outage would add the square of its size to Prometheus."""
    crashed = sorted(set(failed).difference(stopped))[:_FAILED_NAMES_MAX]
    return (
        *(((name,), 1) for name in crashed),
        *(((name,), 0) for name in sorted(set(stopped))[:_FAILED_NAMES_MAX]),
    )


def _is_stopped(member: MemberView) -> bool:
    state = state_of(member) if member.status is MemberState.FAILED else None
    return state is not None and ConditionKind.AGENT_STOPPED in state.flags


def _members(counts: Counter[str]) -> tuple[Sample, ...]:
    counts["alive"] += 1  # this node
    states = [state.value for state in MemberState]
    return tuple(((state,), counts[state]) for state in states)


def state_ages(members: Iterable[MemberView]) -> tuple[Sample, ...]:
    """Return the age of each name's freshest gossiped state."""
    ages: dict[str, float | None] = {}
    for member in members:
        known = [
            age for age in (ages.get(member.name), member.state_age_seconds) if age is not None
        ]
        ages[member.name] = min(known, default=None)
    return tuple(((name,), age) for name, age in ages.items())


def _by_direction(host: ClusterHost, counter_name: str) -> tuple[Sample, ...]:
    received = host.datagrams.received
    sent = host.datagrams.sent
    return (
        *_labelled(getattr(received, counter_name), "received"),
        *_labelled(getattr(sent, counter_name), "sent"),
    )


def _labelled(counts: Mapping[str, int], *leading_labels: str) -> tuple[Sample, ...]:
    return tuple(((*leading_labels, name), count) for name, count in sorted(counts.items()))

"""Cluster metrics from this node's view; absent on a standalone node.

A `_family` call in the table takes label names, then one row per metric: (name without ``esnode_``,
Prometheus type, HELP text, reader). A *reader* takes the `MetricsView` of one scrape and yields
(label values, value) pairs. None produces no series.

`_BASIC` lists the metrics that `esnode metrics basic` shows.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from esnode.telemetry.metrics.model import (
    ClusterStats,
    Labels,
    MetricsView,
    Sample,
    Value,
    families,
)

_BASIC = frozenset({"cluster_members", "cluster_isolated"})


def _one(get: Callable[[ClusterStats], Value]) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one unlabelled series from the cluster's statistics."""

    def read(view: MetricsView) -> Iterator[Sample]:
        if view.cluster is not None:
            yield (), get(view.cluster)

    return read


def _each(
    expand: Callable[[ClusterStats], Iterable[tuple[Labels, Value]]],
) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read the series that `expand` extracts from the cluster's statistics."""

    def read(view: MetricsView) -> Iterator[Sample]:
        if view.cluster is not None:
            yield from expand(view.cluster)

    return read


_family = partial(families, "cluster", basic=_BASIC)

CLUSTER = (
    *_family(("cluster", "cluster_id", "node", "node_id", "rack"), ("cluster_info", "info", "Cluster, node and rack identity.", _each(lambda c: [(c.identity, 1)]))),
    *_family(("state",), ("cluster_members", "gauge", "Cluster members by state; this node counts as alive.", _each(lambda c: c.members))),
    *_family(("member",), ("cluster_member_failed", "gauge", "1 for each of the first 10 failed members by name; 0 for a rack peer whose agent announced a clean stop.", _each(lambda c: c.failed_members))),
    *_family(
        (),
        ("cluster_isolated", "gauge", "1 if other members are known but none responds.", _one(lambda c: c.is_isolated)),
        ("cluster_stopped_rack_peers", "gauge", "Failed members of this rack whose agents announced a clean stop.", _one(lambda c: c.stopped_rack_peers)),
        ("cluster_epoch", "gauge", "Incarnation number of this node; increases when its agent restarts.", _one(lambda c: c.epoch)),
        ("cluster_health_score", "gauge", "Local network health score, 0 (healthy) to 7; higher values slow down probing.", _one(lambda c: c.health_score)),
        ("cluster_suspicions_total", "counter", "Times this node marked a member as suspect.", _one(lambda c: c.suspicions_total)),
        ("cluster_refutations_total", "counter", "Times a member refuted a suspicion.", _one(lambda c: c.refutations_total)),
        ("cluster_failures_total", "counter", "Times this node marked a member as failed.", _one(lambda c: c.failures_total)),
        ("cluster_pauses_total", "counter", "Times this agent detected that its process had been paused.", _one(lambda c: c.pauses_total)),
        ("cluster_probe_round_trip_median_seconds", "gauge", "Median of the members' smoothed probe round-trip times.", _one(lambda c: c.round_trip_median_seconds)),
        ("cluster_probe_round_trip_max_seconds", "gauge", "Maximum of the members' smoothed probe round-trip times.", _one(lambda c: c.round_trip_max_seconds)),
        ("cluster_loop_lag_seconds", "gauge", "Lag of the gossip loop at its last deadline.", _one(lambda c: c.loop_lag_seconds)),
        ("cluster_signature_checks_total", "counter", "Signatures checked.", _one(lambda c: c.signature_checks_total)),
        ("cluster_operator_records", "gauge", "Accepted records in this node's operator log.", _one(lambda c: c.operator_records)),
        ("cluster_certificate_end_time_seconds", "gauge", "Unix time at which this node's certificate expires.", _one(lambda c: c.certificate_end_time_seconds)),
        ("cluster_certificate_expiry_enforced", "gauge", "1 if the cluster has an issuer, so that a node with an expired certificate gets no jobs.", _one(lambda c: c.is_expiry_enforced)),
    ),
    *_family(("operator",), ("cluster_operator_key_end_time_seconds", "gauge", "Unix time at which an operator's key expires.", _each(lambda c: c.operator_key_end_times_seconds))),
    *_family(("result",), ("cluster_view_comparisons_total", "counter", "Membership digests in pings and acks compared with the local digest, by result (equal, different).", _each(lambda c: c.view_comparisons_total))),
    *_family(("node",), ("cluster_state_age_seconds", "gauge", "Age of the last state received from each rack peer.", _each(lambda c: c.state_ages_seconds))),
    *_family(
        ("direction", "class"),
        ("cluster_datagrams_total", "counter", "Cluster datagrams by direction (received, sent) and message class.", _each(lambda c: c.datagrams_total)),
        ("cluster_datagram_bytes_total", "counter", "Cluster datagram bytes, excluding IP and UDP headers.", _each(lambda c: c.datagram_bytes_total)),
    ),
    *_family(("error",), ("cluster_datagram_errors_total", "counter", "Datagram send and receive errors.", _each(lambda c: c.datagram_errors_total))),
    *_family(("reason",), ("cluster_rejected_total", "counter", "Incoming cluster messages rejected, by reason.", _each(lambda c: c.rejected_total))),
    *_family(("role", "result"), ("cluster_stream_requests_total", "counter", "Peer RPC requests, by role (caller: client, called: server) and result.", _each(lambda c: c.stream_requests_total))),
)  # fmt: skip

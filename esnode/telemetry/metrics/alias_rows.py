"""Helpers for declaring node_exporter aliases.

An *alias* exports a value under the name that another exporter uses, so that existing dashboards
keep working. Its *successor* is the ``esnode_`` metric with the same meaning, which the alias's
HELP text recommends.
"""

from collections.abc import Callable, Iterable

from esnode.telemetry.metrics.model import Kind, Labels, Metric, MetricsView, Sample

Read = Callable[[MetricsView], Iterable[Sample]]
NO_EQUIVALENT_HELP = "Same as in node_exporter; has no esnode_ equivalent."


SUCCESSORS = {
    "memory_MemTotal_bytes": "memory_total_bytes",
    "memory_MemFree_bytes": "memory_free_bytes",
    "memory_MemAvailable_bytes": "memory_available_bytes",
    "memory_Buffers_bytes": "memory_buffers_bytes",
    "memory_Cached_bytes": "memory_cached_bytes",
    "memory_Shmem_bytes": "memory_shared_bytes",
    "memory_SReclaimable_bytes": "memory_slab_reclaimable_bytes",
    "memory_Dirty_bytes": "memory_dirty_bytes",
    "memory_SwapTotal_bytes": "swap_total_bytes",
    "memory_SwapFree_bytes": "swap_free_bytes",
    "network_receive_bytes_total": "network_rx_bytes_total",
    "network_receive_packets_total": "network_rx_packets_total",
    "network_receive_errs_total": "network_rx_errors_total",
    "network_receive_drop_total": "network_rx_dropped_total",
    "network_transmit_bytes_total": "network_tx_bytes_total",
    "network_transmit_packets_total": "network_tx_packets_total",
    "network_transmit_errs_total": "network_tx_errors_total",
    "network_transmit_drop_total": "network_tx_dropped_total",
    "netstat_Tcp_CurrEstab": "tcp_connections_established",
    "netstat_Tcp_InSegs": "tcp_received_segments_total",
    "netstat_Tcp_OutSegs": "tcp_sent_segments_total",
    "netstat_Tcp_RetransSegs": "tcp_retransmitted_segments_total",
    "netstat_TcpExt_ListenDrops": "tcp_listen_drops_total",
    "sockstat_sockets_used": "sockets",
    "sockstat_TCP_inuse": "tcp_sockets",
    "sockstat_TCP_orphan": "tcp_sockets",
    "sockstat_TCP_tw": "tcp_sockets",
    "sockstat_TCP_alloc": "tcp_sockets",
    "sockstat_TCP_mem_bytes": "tcp_memory_bytes",
    "nf_conntrack_stat_invalid": "tracked_connections_lost_total",
    "nf_conntrack_stat_insert_failed": "tracked_connections_lost_total",
    "nf_conntrack_stat_drop": "tracked_connections_lost_total",
    "nf_conntrack_stat_early_drop": "tracked_connections_lost_total",
    "infiniband_port_packets_received_total": "rdma_rx_packets_total",
    "infiniband_port_packets_transmitted_total": "rdma_tx_packets_total",
    "infiniband_port_transmit_wait_total": "rdma_tx_wait_ticks_total",
    "infiniband_link_downed_total": "rdma_errors_total",
    "infiniband_link_error_recovery_total": "rdma_errors_total",
    "infiniband_port_constraint_errors_received_total": "rdma_errors_total",
    "infiniband_port_constraint_errors_transmitted_total": "rdma_errors_total",
    "infiniband_port_discards_received_total": "rdma_errors_total",
    "infiniband_port_discards_transmitted_total": "rdma_errors_total",
    "infiniband_port_errors_received_total": "rdma_errors_total",
    "infiniband_symbol_error_total": "rdma_errors_total",
}
"""Canonical families of generated alias names. List exact equivalents only."""


def node_row(
    name: str,
    read: Read,
    successor: str = "",
    *,
    group: str,
    labels: Labels = (),
    kind: Kind = "gauge",
) -> Metric:
    """Declare a node_exporter alias. A ``_total`` or ``_info`` suffix overrides `kind`.

    `successor` is the equivalent canonical family, if there is one.
    """
    if name.endswith("_total"):
        kind = "counter"
    elif name.endswith("_info"):
        kind = "info"
    successor = successor or SUCCESSORS.get(name, "")
    text = f"Alias for node_exporter; use esnode_{successor}." if successor else NO_EQUIVALENT_HELP
    return Metric(name=f"node_{name}", kind=kind, help=text, group=group, labels=labels, read=read)

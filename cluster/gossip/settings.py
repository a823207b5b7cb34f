"""Gossip protocol parameters.

Each node *probes* (pings) one member per interval. A member that does not answer becomes *suspect*,
and its *accusers* broadcast that. Given enough evidence, it is declared failed after a timeout,
unless it *refutes* the accusation first. *Anti-entropy* is the exchange that repairs lost
broadcasts.
"""

from cluster.base.structs import dataclass

DATAGRAM_BYTES_MAX = 1400
"""Avoids IP fragmentation on Ethernet and most tunnels."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GossipSettings:
    """Gossip timings and limits. All members should use the same values."""

    probe_interval_seconds: float = 0.5
    """Each interval costs one ping and one ack; shorter intervals detect failures sooner."""
    probe_timeout_max_seconds: float = 0.2
    """Direct probe timeout while the round-trip time is unknown. Generous for a LAN."""
    probe_timeout_min_seconds: float = 0.05
    """Allows for scheduling delay on the peer."""
    helpers_count: int = 3
    """Indirect probes (SWIM's k). At 25% loss, a sixth helper would save only 2% of probes."""
    suspicion_min_seconds: float = 5.6
    """Timeout when fully confirmed. Must exceed 5.5 s: a common 5 s stall plus a probe in
    flight.
    """
    suspicion_max_seconds: float = 12.0
    """Timeout without confirmations, when the accuser's own network is the likelier fault."""
    confirmations_count: int = 2
    """Additional accusers needed to reach the minimum timeout."""
    quorum_count: int = 3
    """Distinct accusers needed to declare a failure without a failed local probe."""
    refused_seconds: float = 1.0
    """Timeout from the first port unreachable, once two members saw one; allows a quick restart."""
    gossip_interval_seconds: float = 0.1
    fanout_count: int = 3
    eager_seconds: float = 0.02
    """Batching delay for urgent broadcasts."""
    transmissions_multiplier: int = 4
    """Each broadcast is sent this many times ceil(log10(members + 1)), as in memberlist."""
    expected_members_count: int = 50
    """Minimum cluster size for the retransmit limit, so that early broadcasts reach a mass join."""
    direct_members_max: int = 64
    """Maximum number of members that receive a refutation directly."""
    state_overdue_seconds: float = 1.2
    """State age at which a rack peer is probed out of turn. States are sent every second."""
    state_pull_seconds: float = 1.5
    """State age at which the state is requested from another rack peer."""
    reconnect_interval_seconds: float = 5.0
    """Interval between reconnect attempts to failed members and seeds."""
    join_interval_seconds: float = 1.0
    """Reconnect interval while no live member is known."""
    sync_interval_seconds: float = 0.5
    """Minimum interval between anti-entropy exchanges with one peer."""
    pause_seconds: float = 1.0
    """Timer lateness that indicates a paused process."""
    busy_seconds: float = 0.25
    """Timer lateness that indicates CPU starvation, so acks may be queued locally."""
    suppression_seconds: float = 1.0
    """How long suspicion is suppressed after a local pause."""
    arrival_seconds: float = 3.0
    """How long suspicion is suppressed after joining, since a mass join loads all nodes."""
    newcomer_seconds: float = 15.0
    """Join grace period: new members do not announce pauses, nor become suspect if most are
    silent.
    """
    leave_seconds: float = 2.0
    leave_peers_count: int = 5
    persist_interval_seconds: float = 30.0
    failed_checks_per_second: float = 20.0
    """Signature failures allowed per source. At 137 microseconds each, under 0.3% of a core."""
    failed_checks_all_per_second: float = 200.0
    """Aggregate failure limit, applied separately to unknown and familiar sources."""
    failed_checks_shares_per_second: float = 800.0
    """Reserve split equally among familiar sources. All limits together cost 16% of a core."""
    health_max_score: int = 7
    flap_half_life_seconds: float = 60.0
    flap_degraded_ratio: float = 2.5
    """Flap score at which a member is reported as degraded."""

"""Per module and dataclass: released fields, and the names that the source declares."""

FIELDS: dict[str, dict[str, dict[str, str]]] = {
    "cluster.gossip.effects": {
        "FetchCertificates": {"ask": "address"},
        "PersistHighWaterMarks": {"heads": "marks"},
    },
    "cluster.gossip.failure_detector": {
        "IndirectProbe": {"asker": "requester"},
        "ProbeRound": {"again_seconds": "retry_seconds", "is_again": "is_indirect"},
    },
    "cluster.gossip.local_node": {
        "LocalIdentity": {"introduction": "member_identity"},
    },
    "cluster.gossip.members": {
        "Member": {"heard_seconds": "last_contact_seconds", "introduction": "identity"},
    },
    "cluster.gossip.settings": {
        "GossipSettings": {
            "hush_seconds": "suppression_seconds",
            "reach_interval_seconds": "reconnect_interval_seconds",
        },
    },
    "cluster.gossip.shared_baseline": {
        "SharedBaseline": {
            "heads": "marks",
            "held": "entries",
            "introductions": "identities",
            "places": "indexes",
        },
    },
    "cluster.gossip.suspicion_timer": {
        "Suspicion": {"gave_up": "declared_failed"},
    },
    "cluster.identity.admission": {
        "SignedAdmission": {"beside": "proof"},
    },
    "cluster.identity.admission_rules": {
        "AdmissionResults": {"standing": "valid"},
    },
    "cluster.membership.peer": {
        "PersistRecords": {"papers": "records"},
        "StartSync": {"ask": "address"},
    },
    "cluster.membership.roster_delta": {
        "RosterDelta": {"papers": "membership_records"},
    },
    "cluster.node.state_store": {
        "PersistedClusterState": {
            "heads": "marks",
            "is_cut": "has_lost_records",
            "papers": "records",
        },
    },
    "cluster.rack.fair_share": {
        "Claimant": {"rooms": "ranges"},
    },
    "cluster.rack.ledger.commands": {
        "BudgetSet": {"currency": "domain_id"},
        "ChangeFinished": {"currency": "domain_id"},
        "ChangePrepared": {"currency": "domain_id"},
        "GenesisCommand": {"currency": "domain_id"},
        "JoinCommand": {"currency": "domain_id"},
        "RetireCommand": {"currency": "domain_id", "out": "retired"},
    },
    "cluster.rack.ledger.domain_config": {
        "DomainConfig": {"founded": "genesis"},
    },
    "cluster.rack.ledger.ledger": {
        "LedgerView": {"currency": "domain_id"},
    },
    "cluster.rack.ledger.messages": {
        "RollbackQuery": {"life": "incarnation"},
        "RollbackResponse": {"known_life": "known_incarnation", "life": "incarnation"},
        "SignedClosingStatement": {"currency": "domain_id"},
        "SignedSwitch": {"currency": "domain_id"},
    },
    "cluster.rack.ledger.state": {
        "Credited": {"giver": "donor"},
        "LedgerSnapshot": {"book": "state"},
        "LedgerState": {"currency": "domain_id", "founded": "genesis_digest"},
        "Opened": {"founded": "genesis_digest"},
    },
    "cluster.rack.migration.destination": {
        "FetchCheckpoint": {"giver": "source"},
        "InboundRecord": {"giver": "source", "right": "signed_token"},
        "InboundReservation": {"giver": "source"},
        "JobOwnership": {"came_epoch": "arrival_epoch", "giver": "source", "standing": "status"},
        "Progress": {"is_whole": "is_complete", "trouble": "error"},
    },
    "cluster.rack.migration.effects": {
        "PersistOutcome": {"what": "kind"},
        "WritePersisted": {"right": "signed_token"},
    },
    "cluster.rack.migration.messages": {
        "Commit": {"right": "signed_token"},
    },
    "cluster.rack.migration.ownership": {
        "OwnershipToken": {"giver": "source", "taker": "destination"},
        "SignedOwnershipToken": {"right": "token"},
    },
    "cluster.rack.migration.policy": {
        "NodeConditions": {
            "mates_moving_count": "peers_migrating_count",
            "short_line": "shortage_evidence",
            "why_alone": "why_unable",
        },
    },
    "cluster.rack.power_effects": {
        "EmergencyChanged": {"currency": "domain_id"},
        "EntryPersisted": {"currency": "domain_id"},
        "PersistEntry": {"currency": "domain_id"},
        "PowerView": {"wants": "demand"},
        "SendMessage": {"currency": "domain_id"},
    },
    "cluster.rack.report": {
        "NodeReport": {"heard_age_seconds": "contact_age_seconds"},
    },
    "cluster.rack.rows": {
        "AccountReport": {"wants": "demand"},
        "Credit": {"giver": "donor"},
    },
    "cluster.transport.stream": {
        "StreamLimits": {"kept_max": "pool_size_max", "kept_seconds": "pool_idle_seconds"},
    },
}

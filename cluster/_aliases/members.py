"""Per module and class: released methods and attributes, and their names today."""

MEMBERS: dict[str, dict[str, dict[str, str]]] = {
    "cluster.gossip.failure_detector": {
        "FailureDetector": {
            "hear_ack": "handle_ack",
            "hear_nack": "handle_nack",
            "hear_refused": "handle_port_unreachable",
            "hear_relayed_ack": "handle_relayed_ack",
            "hear_request": "handle_probe_request",
        },
    },
    "cluster.gossip.graceful_leave": {
        "GracefulLeave": {"hear_ack": "handle_ack"},
    },
    "cluster.gossip.handlers": {
        "GossipHandlers": {"answer_earlier_life": "answer_stale_incarnation"},
    },
    "cluster.gossip.members": {
        "MemberList": {
            "is_mate": "is_rack_peer",
            "mates": "rack_peers",
            "rack_mates": "rack_members",
        },
    },
    "cluster.gossip.outbox": {
        "Outbox": {"news": "broadcasts"},
    },
    "cluster.gossip.queries": {
        "GossipQueries": {"mates": "rack_peers"},
    },
    "cluster.gossip.records": {
        "StatementTable": {"judge": "compare"},
    },
    "cluster.gossip.refutation": {
        "IncarnationBackoff": {"hear": "record_version"},
    },
    "cluster.gossip.state_merge": {
        "StateMerger": {
            "door": "authenticator",
            "hear": "merge_statement",
            "hear_words": "merge_statements",
        },
    },
    "cluster.gossip.suspicions": {
        "SuspicionTracker": {"hear": "handle_claim"},
    },
    "cluster.gossip.swim": {
        "Swim": {"contacts": "reconnector", "outlook": "queries"},
    },
    "cluster.membership.peer": {
        "LogSyncTimer": {"has_lost_papers": "has_lost_records", "hear_answer": "record_sync"},
        "Peer": {
            "comparing": "sync_timer",
            "give": "sync_response",
            "give_records": "operator_records_response",
            "hear_operator": "submit_operator_record",
            "hear_papers": "merge_records",
            "meet": "admit",
            "seek": "set_seeds",
            "show": "push_records",
        },
    },
    "cluster.membership.roster": {
        "Roster": {
            "dossiers": "record_store",
            "judge_record": "validate_record",
            "own_papers": "local_records",
        },
    },
    "cluster.node.host": {
        "ClusterHost": {
            "disk_trouble": "disk_error",
            "hear_operator": "submit_operator_record",
            "mates": "rack_peers",
        },
    },
    "cluster.node.state_store": {
        "ClusterStateStore": {"keep_papers": "persist_records", "read_papers": "read_records"},
    },
    "cluster.node.state_writer": {
        "ClusterStateWriter": {"keep_papers": "persist_records", "trouble": "error"},
    },
    "cluster.rack.conservation": {
        "ConservationMonitor": {"hear": "record_report"},
    },
    "cluster.rack.ledger.account": {
        "Account": {"ahead": "pending_state", "book": "state", "keep": "persist", "say": "send"},
    },
    "cluster.rack.ledger.closing": {
        "EpochCloser": {
            "hear": "handle_statement",
            "hear_epoch": "handle_peer_epoch",
            "hear_switched": "handle_switch",
        },
    },
    "cluster.rack.ledger.closing_statements": {
        "ClosingStatementStore": {"hear_stated": "add_statement", "hear_switched": "add_switch"},
    },
    "cluster.rack.ledger.domain_config": {
        "DomainConfig": {"currency": "domain_id"},
    },
    "cluster.rack.ledger.ledger": {
        "Ledger": {
            "book": "state",
            "doubt": "recheck_rollback",
            "hear_charter": "apply_config",
            "hear_row": "handle_report",
        },
    },
    "cluster.rack.ledger.rollback_detection": {
        "RollbackDetector": {
            "doubt": "restart",
            "hear_asked": "handle_query",
            "hear_credit": "check_credit",
            "hear_gap": "handle_gap",
            "hear_recalled": "handle_response",
            "hear_row": "handle_report",
        },
    },
    "cluster.rack.ledger.transfers": {
        "Transfers": {"hear_grant": "handle_grant", "hear_receipt": "handle_receipt"},
    },
    "cluster.rack.power": {
        "RackPower": {
            "doubt": "recheck_rollback",
            "hear_charters": "apply_configs",
            "hear_rows": "handle_reports",
        },
    },
    "cluster.rack.power_domain": {
        "PowerDomain": {
            "charter": "config",
            "currency": "domain_id",
            "hear_charter": "apply_config",
            "hear_excess": "handle_overload",
            "hear_row": "handle_report",
            "market": "rebalancer",
        },
    },
    "cluster.rack.rebalancing": {
        "Rebalancer": {"hear": "record_report"},
    },
    "cluster.rack.rows": {
        "AccountReport": {"life": "incarnation"},
    },
    "cluster.transport.resolver": {
        "AdvertisedAddress": {"trouble": "error"},
    },
    "cluster.transport.seeds": {
        "Seeds": {"look": "refresh"},
    },
}

"""Per module and class: released methods and attributes, and their names today."""

MEMBERS: dict[str, dict[str, dict[str, str]]] = {
    "cluster.base.durable": {
        "RecordLog": {"mend": "repair"},
    },
    "cluster.gossip.contacts": {
        "Reconnector": {
            "ask_stranger": "request_certificates",
            "hurry": "reconnect_soon",
            "is_here_at": "is_live_at",
            "meet_at": "record_seed_answer",
            "places": "addresses",
            "seek": "set_seeds",
        },
    },
    "cluster.gossip.envelope": {
        "DatagramAuthenticator": {"floor": "set_minimum_epoch"},
    },
    "cluster.gossip.failure_detector": {
        "FailureDetector": {
            "arrive": "start_join_grace",
            "awaited_through_helpers": "probe_target",
            "begin_anew": "restart_after_pause",
            "hear_ack": "handle_ack",
            "hear_nack": "handle_nack",
            "hear_refused": "handle_port_unreachable",
            "hear_relayed_ack": "handle_relayed_ack",
            "hear_request": "handle_probe_request",
            "hush": "suppress_suspicion",
            "hush_until_seconds": "suppressed_until_seconds",
            "run_errand": "send_ping",
        },
    },
    "cluster.gossip.graceful_leave": {
        "GracefulLeave": {"hear_ack": "handle_ack", "is_begun": "has_started"},
    },
    "cluster.gossip.handlers": {
        "GossipHandlers": {
            "answer_earlier_life": "answer_stale_incarnation",
            "keep_record": "cache_record",
        },
    },
    "cluster.gossip.high_water_marks": {
        "HighWaterMarkWriter": {"notice": "check_membership"},
    },
    "cluster.gossip.local_node": {
        "LocalMember": {"introduction": "identity", "outlive": "supersede", "say": "sign_next"},
    },
    "cluster.gossip.members": {
        "Member": {"is_here": "is_live", "shown": "reported_status"},
        "MemberList": {
            "heads": "high_water_marks",
            "here": "live",
            "here_count": "live_count",
            "is_here_at": "is_live_at",
            "is_mate": "is_rack_peer",
            "mates": "rack_peers",
            "partings_total": "leaves_total",
            "rack_mates": "rack_members",
            "roll": "live_ids",
        },
    },
    "cluster.gossip.outbox": {
        "Outbox": {
            "news": "broadcasts",
            "spread": "broadcast",
            "spread_as": "broadcast_as",
            "spread_record": "broadcast_record",
        },
    },
    "cluster.gossip.queries": {
        "GossipQueries": {
            "chain_named_by": "advertised_chain_hash",
            "mates": "rack_peers",
            "standing": "local_status",
        },
    },
    "cluster.gossip.reconcile": {
        "Reconciler": {"words_about": "statements_about"},
    },
    "cluster.gossip.records": {
        "StatementTable": {"judge": "compare"},
    },
    "cluster.gossip.refutation": {
        "IncarnationBackoff": {"hear": "record_version"},
    },
    "cluster.gossip.sampling": {
        "IndexedNodeSet": {"places_count": "index_count", "strike": "discard"},
    },
    "cluster.gossip.state_merge": {
        "StateMerger": {
            "door": "authenticator",
            "floors": "stored_marks",
            "flush_wanted": "request_missing_certificates",
            "hear": "merge_statement",
            "hear_words": "merge_statements",
            "outlived": "conflicting_version",
        },
    },
    "cluster.gossip.suspicions": {
        "SuspicionTracker": {
            "begin_anew": "restart_after_pause",
            "hear": "handle_claim",
            "ripe": "pop_early_claims",
            "verdicts": "failure_claims",
            "void": "clear",
        },
    },
    "cluster.gossip.swim": {
        "Swim": {
            "contacts": "reconnector",
            "outlook": "queries",
            "seek": "set_seeds",
            "words_about": "statements_about",
        },
    },
    "cluster.gossip.view": {
        "MemberView": {"is_here": "is_live"},
    },
    "cluster.identity.chains": {
        "IssuerCache": {"keep": "add"},
    },
    "cluster.membership.admission_store": {
        "AdmissionStore": {"take": "add", "take_waiting": "retry_waiting"},
    },
    "cluster.membership.certificate_store": {
        "CertificateStore": {"count_strangers": "recount_unadmitted", "take": "add"},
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
    "cluster.membership.record_store": {
        "RecordStore": {
            "keep_admission": "add_admission",
            "keep_chain": "add_chain",
            "keep_record": "add_record",
            "strangers": "nodes_with_missing_records",
        },
    },
    "cluster.membership.roster": {
        "Roster": {
            "chain_named_by": "advertised_chain_hash",
            "dossiers": "record_store",
            "found": "admit_founder",
            "give": "records_for",
            "give_records": "operator_records",
            "introductions": "member_identities",
            "is_own_in": "is_local_node_admitted",
            "judge_record": "validate_record",
            "may_come": "is_admissible",
            "own_papers": "local_records",
            "settlement": "admission_results",
            "standing_alarms": "active_alarms",
            "welcome": "admit",
        },
    },
    "cluster.node.host": {
        "ClusterHost": {
            "disk_trouble": "disk_error",
            "hear_operator": "submit_operator_record",
            "kept": "wait_persisted",
            "mates": "rack_peers",
            "show": "push_records",
            "standing": "local_status",
        },
    },
    "cluster.node.state_store": {
        "ClusterStateStore": {
            "keep_epoch": "persist_epoch",
            "keep_heads": "persist_marks",
            "keep_papers": "persist_records",
            "read_papers": "read_records",
        },
    },
    "cluster.node.state_writer": {
        "ClusterStateWriter": {
            "is_mute": "blocks_sends",
            "keep_epoch": "persist_epoch",
            "keep_heads": "persist_marks",
            "keep_papers": "persist_records",
            "kept": "wait_persisted",
            "trouble": "error",
        },
    },
    "cluster.node.sync": {
        "SyncRunner": {"want": "enqueue"},
    },
    "cluster.rack.actuator": {
        "Actuator": {
            "observed": "handle_poll",
            "want": "set_target",
            "written": "handle_write_result",
        },
    },
    "cluster.rack.conservation": {
        "ConservationMonitor": {"hear": "record_report"},
    },
    "cluster.rack.emergency": {
        "EmergencyThrottle": {"measured": "handle_summed_draw", "metered": "handle_metered_draw"},
    },
    "cluster.rack.ledger.account": {
        "Account": {
            "ahead": "pending_state",
            "book": "state",
            "decreed": "configured_version",
            "held": "holds",
            "is_believed": "is_trusted",
            "is_deaf": "is_frozen_or_switching",
            "keep": "persist",
            "kept": "confirm_persisted",
            "say": "send",
            "takes": "is_newer_budget",
        },
    },
    "cluster.rack.ledger.closing": {
        "EpochCloser": {
            "hear": "handle_statement",
            "hear_epoch": "handle_peer_epoch",
            "hear_switched": "handle_switch",
            "is_open": "is_closing",
            "kept_switch": "handle_switch_persisted",
            "obey": "apply_config",
        },
    },
    "cluster.rack.ledger.closing_statements": {
        "ClosingStatementStore": {
            "hear_stated": "add_statement",
            "hear_switched": "add_switch",
            "named": "retirements",
            "of": "messages_of",
            "state": "sign_statement",
            "switch": "sign_switch",
        },
    },
    "cluster.rack.ledger.domain_config": {
        "DomainConfig": {"currency": "domain_id"},
    },
    "cluster.rack.ledger.ledger": {
        "Ledger": {
            "book": "state",
            "bounded": "set_bound",
            "doubt": "recheck_rollback",
            "give": "reserve",
            "hear_charter": "apply_config",
            "hear_row": "handle_report",
            "is_asking": "is_checking_rollback",
            "kept": "confirm_persisted",
            "limit": "set_limit",
            "nothing_asked": "clear_refusal",
            "refused": "handle_cap_refused",
            "want": "set_demand",
            "withdraw": "cancel_reservations",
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
            "is_asking": "is_checking",
            "opened": "handle_account_opened",
            "switched": "handle_epoch_switched",
        },
    },
    "cluster.rack.ledger.transfers": {
        "Transfers": {
            "give": "reserve",
            "hear_grant": "handle_grant",
            "hear_receipt": "handle_receipt",
            "kept": "handle_persisted",
        },
    },
    "cluster.rack.migration.destination": {
        "MigrationDestination": {
            "give_up": "release_reservations_of",
            "kept": "confirm_persisted",
            "places": "reservations",
        },
    },
    "cluster.rack.migration.ownership": {
        "SignedOwnershipToken": {"is_of": "is_signed_by"},
    },
    "cluster.rack.migration.source": {
        "MigrationSource": {"may_be_given_up": "is_abortable"},
    },
    "cluster.rack.power": {
        "RackPower": {
            "doubt": "recheck_rollback",
            "hear_charters": "apply_configs",
            "hear_rows": "handle_reports",
            "kept": "confirm_persisted",
            "measured": "handle_summed_draw",
            "metered": "handle_metered_draw",
            "node_metered": "handle_node_draw",
            "observed": "handle_poll",
            "want": "set_demand",
            "written": "handle_write_result",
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
            "measured": "handle_summed_draw",
            "metered": "handle_metered_draw",
            "take": "queue_ledger_effects",
        },
    },
    "cluster.rack.rebalancing": {
        "Rebalancer": {
            "gives": "propose_transfers",
            "hear": "record_report",
            "parting_gifts": "propose_handover",
        },
    },
    "cluster.rack.rows": {
        "AccountReport": {"life": "incarnation"},
    },
    "cluster.transport.connection": {
        "PeerConnection": {"cut": "abort"},
    },
    "cluster.transport.connection_limiter": {
        "ConnectionLimiter": {"know": "authenticated_slot", "stand": "handshake_slot"},
    },
    "cluster.transport.resolver": {
        "AdvertisedAddress": {"trouble": "error"},
    },
    "cluster.transport.seeds": {
        "Seeds": {"look": "refresh", "places": "with_stored"},
    },
    "cluster.transport.stream": {
        "StreamClient": {"kept_address": "pooled_address"},
    },
}

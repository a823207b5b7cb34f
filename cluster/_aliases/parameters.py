"""Per module and function: released parameters, and their names today."""

PARAMETERS: dict[str, dict[str, dict[str, str]]] = {
    "cluster.base.durable": {
        "RecordLog.repair": {"kept": "loaded"},
    },
    "cluster.gossip.broadcast_queue": {
        "BroadcastQueue.add": {"urgency": "priority"},
    },
    "cluster.gossip.entry": {
        "entry_hash": {"held": "entry"},
    },
    "cluster.gossip.failure_detector": {
        "FailureDetector.__init__": {"doubts": "suspicions"},
        "FailureDetector.handle_probe_request": {"asker": "requester"},
    },
    "cluster.gossip.handlers": {
        "GossipHandlers.__init__": {"beliefs": "merger", "farewell": "graceful_leave"},
    },
    "cluster.gossip.high_water_marks": {
        "HighWaterMarkWriter.__init__": {"floors": "stored_marks"},
    },
    "cluster.gossip.members": {
        "MemberList.__init__": {"ground": "baseline"},
        "MemberList.high_water_marks": {"floors": "stored_marks"},
        "MemberList.renew": {"introduction": "identity"},
        "missing_member": {"introduction": "identity"},
    },
    "cluster.gossip.outbox": {
        "Outbox.broadcast": {"urgency": "priority"},
        "Outbox.broadcast_as": {"urgency": "priority"},
    },
    "cluster.gossip.queries": {
        "GossipQueries.__init__": {
            "answers": "handlers",
            "beliefs": "merger",
            "defence": "refuter",
            "farewell": "graceful_leave",
        },
    },
    "cluster.gossip.reconcile": {
        "Reconciler.__init__": {"doubts": "suspicions"},
    },
    "cluster.gossip.records": {
        "StatementTable.__init__": {"ground": "baseline"},
    },
    "cluster.gossip.refutation": {
        "Refuter.__init__": {
            "beliefs": "merger",
            "contacts": "reconnector",
            "doubts": "suspicions",
        },
    },
    "cluster.gossip.sampling": {
        "IndexedNodeSet.__init__": {"places": "indexes"},
        "IndexedNodeSet.at": {"place": "index"},
        "ShuffledRoundRobin.__init__": {"roll": "nodes"},
    },
    "cluster.gossip.shared_baseline": {
        "build_baseline": {"introductions": "identities"},
    },
    "cluster.gossip.state_merge": {
        "StateMerger.__init__": {"doubts": "suspicions", "ground": "baseline", "heads": "marks"},
        "StateMerger.merge_statements": {"words": "statements"},
        "StateMerger.readmit": {"introduction": "identity"},
        "StateMerger.trust": {"introduction": "identity"},
    },
    "cluster.gossip.suspicion_timer": {
        "ends_seconds": {"heard_seconds": "last_contact_seconds"},
    },
    "cluster.gossip.swim": {
        "Swim.__init__": {"ground": "baseline", "heads": "marks"},
        "Swim.readmit": {"introduction": "identity"},
        "Swim.receive": {"came": "event"},
        "Swim.trust": {"introductions": "identities"},
    },
    "cluster.gossip.view": {
        "view_racks": {"heard_seconds": "last_contact_seconds"},
    },
    "cluster.identity.admission_rules": {
        "decide_admission": {"settlement": "admissions"},
    },
    "cluster.identity.batch_admission": {
        "decide_admissions": {"settlement": "admissions"},
    },
    "cluster.identity.certificate_selection": {
        "valid_identities": {"held": "identities", "settlement": "admissions"},
    },
    "cluster.identity.enrolment": {
        "issue_invite": {"wish": "options"},
    },
    "cluster.identity.keyring": {
        "Ed25519Signer.issue": {"plan": "template"},
    },
    "cluster.identity.merkle": {
        "root_from_proof": {"beside": "proof"},
    },
    "cluster.membership.admission_store": {
        "AdmissionStore.__init__": {"dossiers": "record_store"},
        "AdmissionStore.vouches": {"who": "identity"},
    },
    "cluster.membership.certificate_store": {
        "CertificateStore.__init__": {"judge": "validate_chain"},
    },
    "cluster.membership.peer": {
        "Peer.push_records": {"papers": "records"},
        "Peer.receive": {"came": "event"},
        "Peer.request_for": {"exchange": "sync"},
        "build_push_requests": {"papers": "records"},
        "build_sync_request": {"papers": "records"},
    },
    "cluster.membership.records": {
        "encode_membership_record": {"paper": "record"},
    },
    "cluster.membership.roster": {
        "Roster.__init__": {"judge_chain": "validate_chain"},
        "Roster.learn": {"papers": "records"},
    },
    "cluster.membership.sync_scheduler": {
        "can_redirect": {"wish": "request"},
        "is_covered_by": {"wish": "request"},
        "is_full_sync": {"wish": "request"},
        "narrow_sync": {"wish": "request"},
        "pop_next_sync": {"is_patient": "prefers_full_sync"},
    },
    "cluster.node.factory": {
        "make_peer": {"remembered": "stored"},
        "make_roster": {"papers": "records"},
    },
    "cluster.node.host": {
        "ClusterHost.__init__": {"answers": "rpc_handlers", "hear": "on_effect"},
        "ClusterHost.push_records": {"papers": "records"},
        "EpochGate.__init__": {"writing": "writer"},
        "drop_blocked_sends": {"writing": "writer"},
    },
    "cluster.node.join_batcher": {
        "JoinBatcher.__init__": {"meet": "admit"},
    },
    "cluster.node.state_store": {
        "ClusterStateStore.begin": {"own": "own_id"},
        "ClusterStateStore.persist_marks": {"heads": "marks"},
        "ClusterStateStore.persist_records": {"papers": "records"},
    },
    "cluster.node.state_writer": {
        "ClusterStateWriter.__init__": {"complain": "on_error", "keeping": "store"},
        "ClusterStateWriter.persist_marks": {"heads": "marks"},
        "ClusterStateWriter.persist_records": {"papers": "records"},
    },
    "cluster.node.sync": {
        "SyncRunner.__init__": {"near": "connected_peer"},
        "SyncRunner.enqueue": {"exchange": "sync"},
    },
    "cluster.rack.continuous_budget": {
        "scaled_demand": {"wants": "demand"},
    },
    "cluster.rack.enforcement_grade": {
        "slot_state": {"fact": "observation"},
    },
    "cluster.rack.fair_share": {
        "claimants_of": {"wants": "demands"},
        "distribute_surplus": {"owned": "targets"},
        "parked": {"wants": "demands"},
        "split_among_members": {"one": "claimant", "owned": "targets"},
        "target": {"wants": "demands"},
    },
    "cluster.rack.ledger.account": {
        "Account.__init__": {"book": "state"},
    },
    "cluster.rack.ledger.closing": {
        "EpochCloser.apply_config": {"charter": "config"},
    },
    "cluster.rack.ledger.commands": {
        "check_power_command": {"decree": "command"},
        "dynamic_watts": {"founded": "genesis"},
        "encode_power_command": {"decree": "command"},
        "is_below_floors": {"founded": "genesis"},
    },
    "cluster.rack.ledger.ledger": {
        "Ledger.__init__": {"book": "state", "may_found": "may_open"},
        "Ledger.apply_config": {"charter": "config"},
        "Ledger.set_demand": {"wants": "demand"},
        "opening_of": {"charter": "config", "own": "own_id"},
    },
    "cluster.rack.ledger.messages": {
        "encode_message": {"currency": "domain_id"},
        "encode_statement": {"currency": "domain_id"},
        "encode_switch": {"currency": "domain_id"},
    },
    "cluster.rack.ledger.rollback_detection": {
        "RollbackDetector.advance": {"row": "make_report"},
        "RollbackDetector.check_credit": {"witness": "peer"},
        "RollbackDetector.handle_gap": {"giver": "donor"},
        "RollbackDetector.handle_query": {"asked": "query", "asker": "requester"},
        "RollbackDetector.handle_response": {"recalled": "response", "witness": "peer"},
        "RollbackDetector.retire": {"gone": "retired"},
    },
    "cluster.rack.ledger.state": {
        "apply_entry": {"book": "state"},
        "replay": {"book": "state"},
    },
    "cluster.rack.ledger.transfers": {
        "Transfers.__init__": {"recollections": "rollback_detector"},
        "Transfers.handle_grant": {"giver": "donor"},
        "Transfers.handle_receipt": {"taker": "recipient"},
        "Transfers.send_due": {"row": "make_report"},
    },
    "cluster.rack.limit_enforcer": {
        "LimitEnforcer.update": {"own": "own_row"},
    },
    "cluster.rack.migration.commands": {
        "encode_workload_command": {"decree": "command"},
    },
    "cluster.rack.migration.destination": {
        "MigrationDestination.__init__": {
            "judge": "admission",
            "own": "own_id",
            "rights": "ownership",
        },
        "MigrationDestination.receive": {"giver": "source", "question": "request"},
        "MigrationDestination.release_reservations_of": {"givers": "sources"},
    },
    "cluster.rack.migration.ownership": {
        "sign_ownership_token": {"right": "token"},
    },
    "cluster.rack.migration.policy": {
        "decide": {"condition": "conditions"},
    },
    "cluster.rack.migration.source": {
        "MigrationSource.__init__": {"right": "token"},
        "MigrationSource.receive": {"came": "event"},
    },
    "cluster.rack.power": {
        "RackPower.__init__": {
            "books": "ledgers",
            "may_found": "may_open",
            "own": "own_id",
            "rack_currency": "rack_domain_id",
        },
        "RackPower.apply_configs": {"charters": "configs"},
        "RackPower.confirm_persisted": {"currency": "domain_id"},
        "RackPower.handle_summed_draw": {"currency": "domain_id"},
        "RackPower.is_witness": {"currency": "domain_id"},
        "RackPower.receive": {"currency": "domain_id"},
        "RackPower.row_age_seconds": {"currency": "domain_id"},
        "RackPower.row_of": {"currency": "domain_id"},
        "RackPower.set_demand": {"wants": "demand"},
    },
    "cluster.rack.power_domain": {
        "PowerDomain.__init__": {"currency": "domain_id"},
        "PowerDomain.allowance_watts": {"wants": "demand"},
        "PowerDomain.apply_config": {"charter": "config"},
        "PowerDomain.ceiling_watts": {"wants": "demand"},
        "PowerDomain.handle_overload": {"excess": "report"},
        "PowerDomain.throttle_watts": {"wants": "demand"},
        "PowerDomain.usable_watts": {"wants": "demand"},
    },
    "cluster.rack.rack_exchange": {
        "RackExchange.__init__": {"own": "own_id"},
    },
    "cluster.rack.rebalancing": {
        "Rebalancer.__init__": {"aim": "policy"},
        "bounded_demand": {"wants": "unbounded"},
        "burst_deadband_watts": {"wants": "demand"},
        "deadband_watts": {"wants": "demand"},
        "holdings": {"me": "own_id"},
        "pair": {"takers": "recipients"},
    },
    "cluster.transport.addresses": {
        "read_socket_address": {"where": "address"},
    },
    "cluster.transport.connection_limiter": {
        "MemberHosts.__init__": {"places": "addresses"},
    },
    "cluster.transport.seeds": {
        "Seeds.remember": {"places": "addresses"},
        "Seeds.with_stored": {"met": "current"},
    },
    "cluster.transport.stream": {
        "StreamServer.__init__": {"note": "on_error"},
    },
}

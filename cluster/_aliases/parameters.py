"""Per module and function: released parameters, and their names today."""

PARAMETERS: dict[str, dict[str, dict[str, str]]] = {
    "cluster.gossip.failure_detector": {
        "FailureDetector.__init__": {"doubts": "suspicions"},
    },
    "cluster.gossip.reconcile": {
        "Reconciler.__init__": {"doubts": "suspicions"},
    },
    "cluster.gossip.refutation": {
        "Refuter.__init__": {"doubts": "suspicions"},
    },
    "cluster.gossip.state_merge": {
        "StateMerger.__init__": {"doubts": "suspicions"},
    },
    "cluster.gossip.suspicion_timer": {
        "ends_seconds": {"heard_seconds": "last_contact_seconds"},
    },
    "cluster.gossip.view": {
        "view_racks": {"heard_seconds": "last_contact_seconds"},
    },
    "cluster.identity.enrolment": {
        "issue_invite": {"wish": "options"},
    },
    "cluster.membership.certificate_store": {
        "CertificateStore.__init__": {"judge": "validate_chain"},
    },
    "cluster.membership.peer": {
        "Peer.push_records": {"papers": "records"},
        "build_push_requests": {"papers": "records"},
        "build_sync_request": {"papers": "records"},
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
    },
    "cluster.node.factory": {
        "make_roster": {"papers": "records"},
    },
    "cluster.node.host": {
        "ClusterHost.__init__": {"hear": "on_effect"},
        "ClusterHost.show": {"papers": "records"},
    },
    "cluster.node.state_store": {
        "ClusterStateStore.persist_records": {"papers": "records"},
    },
    "cluster.node.state_writer": {
        "ClusterStateWriter.persist_records": {"papers": "records"},
    },
    "cluster.rack.ledger.account": {
        "Account.__init__": {"book": "state"},
    },
    "cluster.rack.ledger.closing": {
        "EpochCloser.obey": {"charter": "config"},
    },
    "cluster.rack.ledger.commands": {
        "check_power_command": {"decree": "command"},
        "encode_power_command": {"decree": "command"},
    },
    "cluster.rack.ledger.ledger": {
        "Ledger.__init__": {"book": "state"},
        "Ledger.apply_config": {"charter": "config"},
        "opening_of": {"charter": "config"},
    },
    "cluster.rack.ledger.messages": {
        "encode_message": {"currency": "domain_id"},
        "encode_statement": {"currency": "domain_id"},
        "encode_switch": {"currency": "domain_id"},
    },
    "cluster.rack.ledger.rollback_detection": {
        "RollbackDetector.handle_gap": {"giver": "donor"},
    },
    "cluster.rack.ledger.state": {
        "apply_entry": {"book": "state"},
        "replay": {"book": "state"},
    },
    "cluster.rack.ledger.transfers": {
        "Transfers.handle_grant": {"giver": "donor"},
        "Transfers.handle_receipt": {"taker": "recipient"},
    },
    "cluster.rack.migration.commands": {
        "encode_workload_command": {"decree": "command"},
    },
    "cluster.rack.migration.destination": {
        "MigrationDestination.__init__": {"judge": "admission"},
        "MigrationDestination.give_up": {"givers": "sources"},
        "MigrationDestination.receive": {"giver": "source"},
    },
    "cluster.rack.power": {
        "RackPower.__init__": {"books": "ledgers", "rack_currency": "rack_domain_id"},
        "RackPower.apply_configs": {"charters": "configs"},
        "RackPower.is_witness": {"currency": "domain_id"},
        "RackPower.kept": {"currency": "domain_id"},
        "RackPower.measured": {"currency": "domain_id"},
        "RackPower.receive": {"currency": "domain_id"},
        "RackPower.row_age_seconds": {"currency": "domain_id"},
        "RackPower.row_of": {"currency": "domain_id"},
    },
    "cluster.rack.power_domain": {
        "PowerDomain.__init__": {"currency": "domain_id"},
        "PowerDomain.apply_config": {"charter": "config"},
    },
    "cluster.rack.rebalancing": {
        "pair": {"takers": "recipients"},
    },
}

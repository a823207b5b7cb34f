"""Released import paths and names, and their replacements; see `cluster._compat`."""

MODULES = {
    "cluster.addresses": "cluster.transport.addresses",
    "cluster.asking": "cluster.membership.peer",
    "cluster.assembly": "cluster.node.factory",
    "cluster.binding": "cluster.transport.binding",
    "cluster.codec": "cluster.base.codec",
    "cluster.comparing": "cluster.membership.peer",
    "cluster.conversation": "cluster.transport.connection",
    "cluster.countersigned": "cluster.membership.admission_store",
    "cluster.credentials": "cluster.identity.credentials",
    "cluster.doorstep": "cluster.transport.connection_limiter",
    "cluster.dossiers": "cluster.membership.record_store",
    "cluster.durable": "cluster.base.durable",
    "cluster.enrolment": "cluster.identity.enrolment",
    "cluster.entry": "cluster.node.lifecycle",
    "cluster.errors": "cluster.base.errors",
    "cluster.exchanges": "cluster.node.sync",
    "cluster.gate": "cluster.node.host",
    "cluster.gossip.answers": "cluster.gossip.handlers",
    "cluster.gossip.beliefs": "cluster.gossip.state_merge",
    "cluster.gossip.defence": "cluster.gossip.refutation",
    "cluster.gossip.detector": "cluster.gossip.failure_detector",
    "cluster.gossip.doubts": "cluster.gossip.suspicions",
    "cluster.gossip.farewell": "cluster.gossip.graceful_leave",
    "cluster.gossip.ground": "cluster.gossip.shared_baseline",
    "cluster.gossip.heads": "cluster.gossip.high_water_marks",
    "cluster.gossip.health": "cluster.gossip.local_health",
    "cluster.gossip.held": "cluster.gossip.entry",
    "cluster.gossip.introduction": "cluster.gossip.member_identity",
    "cluster.gossip.outlook": "cluster.gossip.queries",
    "cluster.gossip.own": "cluster.gossip.local_node",
    "cluster.gossip.probe": "cluster.gossip.failure_detector",
    "cluster.gossip.rebirth": "cluster.gossip.refutation",
    "cluster.gossip.roll": "cluster.gossip.sampling",
    "cluster.gossip.rumors": "cluster.gossip.broadcast_queue",
    "cluster.gossip.suspicion": "cluster.gossip.suspicion_timer",
    "cluster.gossip.targets": "cluster.gossip.probe_targets",
    "cluster.host": "cluster.node.host",
    "cluster.identity.choosing": "cluster.identity.certificate_selection",
    "cluster.identity.files": "cluster.base.files",
    "cluster.identity.path": "cluster.identity.path_validation",
    "cluster.identity.plans": "cluster.identity.templates",
    "cluster.identity.settlement": "cluster.identity.admission_rules",
    "cluster.identity.standing": "cluster.identity.validity",
    "cluster.identity.welcoming": "cluster.identity.batch_admission",
    "cluster.ids": "cluster.base.ids",
    "cluster.keeping": "cluster.node.state_store",
    "cluster.keyring": "cluster.identity.keyring",
    "cluster.learned": "cluster.membership.roster_delta",
    "cluster.likeness": "cluster.identity._legacy",
    "cluster.log_records": "cluster.base.log_records",
    "cluster.papers": "cluster.membership.records",
    "cluster.peer": "cluster.membership.peer",
    "cluster.places": "cluster.transport.resolver",
    "cluster.ports": "cluster.transport.binding",
    "cluster.rack.activation": "cluster.rack.enforcement_grade",
    "cluster.rack.adding": "cluster.rack.conservation",
    "cluster.rack.demand": "cluster.rack._legacy.demand",
    "cluster.rack.throughput": "cluster.rack._legacy.throughput",
    "cluster.rack.ledger.book": "cluster.rack.ledger.state",
    "cluster.rack.ledger.book_wire": "cluster.rack.ledger.state_wire",
    "cluster.rack.ledger.charter": "cluster.rack.ledger.domain_config",
    "cluster.rack.ledger.decrees": "cluster.rack.ledger.commands",
    "cluster.rack.ledger.opening": "cluster.rack.ledger.ledger",
    "cluster.rack.ledger.recollections": "cluster.rack.ledger.rollback_detection",
    "cluster.rack.ledger.words": "cluster.rack.ledger.closing_statements",
    "cluster.rack.matching": "cluster.rack.rebalancing",
    "cluster.rack.migration.arrivals": "cluster.rack.migration.destination",
    "cluster.rack.migration.decide": "cluster.rack.migration.policy",
    "cluster.rack.migration.decrees": "cluster.rack.migration.commands",
    "cluster.rack.migration.departure": "cluster.rack.migration.source",
    "cluster.rack.migration.orders": "cluster.rack.migration.effects",
    "cluster.rack.migration.right": "cluster.rack.migration.ownership",
    "cluster.rack.part": "cluster.rack.power_domain",
    "cluster.rack.share": "cluster.rack.fair_share",
    "cluster.rack.trading": "cluster.rack.rebalancing",
    "cluster.reception": "cluster.node.join_batcher",
    "cluster.roster": "cluster.membership.roster",
    "cluster.seeds": "cluster.transport.seeds",
    "cluster.shown": "cluster.membership.certificate_store",
    "cluster.signatures": "cluster.base.signatures",
    "cluster.sodium": "cluster.identity.sodium",
    "cluster.stream": "cluster.transport.stream",
    "cluster.stream_frames": "cluster.transport.stream_frames",
    "cluster.structs": "cluster.base.structs",
    "cluster.tls": "cluster.transport.tls",
    "cluster.tls_stream": "cluster.transport._legacy",
    "cluster.traffic": "cluster.transport.traffic",
    "cluster.udp": "cluster.transport.udp",
    "cluster.wishes": "cluster.membership.sync_scheduler",
    "cluster.writing": "cluster.node.state_writer",
}

NAMES: dict[str, dict[str, str]] = {
    "cluster.base.codec": {
        "bytes_behind": "read_trailing_bytes",
        "put_behind": "append_bytes_field",
    },
    "cluster.base.durable": {
        "DurableFailed": "StorageError",
        "Kept": "LoadedLog",
    },
    "cluster.base.files": {
        "IdentityUnusable": "CredentialsError",
        "write_whole": "write_all",
    },
    "cluster.base.log_records": {
        "Found": "ParsedRecords",
    },
    "cluster.base.signatures": {
        "RememberingVerifier": "CachingVerifier",
    },
    "cluster.gossip.broadcast_queue": {
        "News": "BroadcastQueue",
        "Urgency": "BroadcastPriority",
        "copies": "retransmit_limit",
    },
    "cluster.gossip.contacts": {
        "Contacts": "Reconnector",
    },
    "cluster.gossip.effects": {
        "ChainsWanted": "FetchCertificates",
        "Head": "HighWaterMark",
        "OperatorRecordHeard": "OperatorRecordReceived",
        "PersistHeads": "PersistHighWaterMarks",
        "Status": "MemberStatus",
    },
    "cluster.gossip.entry": {
        "Held": "VersionedEntry",
        "Slot": "RecordSlot",
        "hold": "make_entry",
    },
    "cluster.gossip.envelope": {
        "Door": "DatagramAuthenticator",
        "Reason": "DropReason",
        "look": "parse_envelope",
    },
    "cluster.gossip.failure_detector": {
        "Detector": "FailureDetector",
        "Errand": "PendingPing",
        "Favour": "IndirectProbe",
        "Round": "ProbeRound",
    },
    "cluster.gossip.fields": {
        "U64_MAX": "cluster.base.fields:U64_MAX",
        "read_array": "cluster.base.fields:read_array",
        "read_bytes": "cluster.base.fields:read_bytes",
    },
    "cluster.gossip.graceful_leave": {
        "Farewell": "GracefulLeave",
    },
    "cluster.gossip.handlers": {
        "Answers": "GossipHandlers",
    },
    "cluster.gossip.high_water_marks": {
        "HeadsKept": "HighWaterMarkWriter",
    },
    "cluster.gossip.inputs": {
        "Refused": "PortUnreachable",
    },
    "cluster.gossip.local_node": {
        "Identity": "LocalIdentity",
        "Own": "LocalMember",
    },
    "cluster.gossip.member_identity": {
        "Introduction": "MemberIdentity",
    },
    "cluster.gossip.members": {
        "Flaps": "FlapScore",
        "Members": "MemberList",
        "RoundTrips": "RttEstimator",
    },
    "cluster.gossip.messages": {
        "Entry": "DigestEntry",
        "Kind": "StatementKind",
        "OperatorNews": "OperatorBroadcast",
        "Page": "DigestPage",
        "Summary": "BucketSummary",
    },
    "cluster.gossip.outbox": {
        "news_key": "broadcast_key",
    },
    "cluster.gossip.probe_targets": {
        "Targets": "ProbeTargetSelector",
    },
    "cluster.gossip.queries": {
        "Outlook": "GossipQueries",
    },
    "cluster.gossip.records": {
        "Outcome": "MergeOutcome",
        "Records": "StatementTable",
    },
    "cluster.gossip.refutation": {
        "Defence": "Refuter",
        "Rebirth": "IncarnationBackoff",
    },
    "cluster.gossip.sampling": {
        "Roll": "IndexedNodeSet",
        "Turns": "ShuffledRoundRobin",
    },
    "cluster.gossip.shared_baseline": {
        "BARE": "EMPTY_BASELINE",
        "Ground": "SharedBaseline",
        "lay_ground": "build_baseline",
    },
    "cluster.gossip.state_merge": {
        "Beliefs": "StateMerger",
    },
    "cluster.gossip.states": {
        "States": "StateExchange",
    },
    "cluster.gossip.suspicions": {
        "Doubts": "SuspicionTracker",
    },
    "cluster.gossip.view": {
        "Standing": "LocalGossipStatus",
    },
    "cluster.identity.admission_rules": {
        "Flagged": "FlaggedAdmission",
        "Settlement": "AdmissionResults",
        "settle": "evaluate_admissions",
    },
    "cluster.identity.batch_admission": {
        "take_turns": "batch_by_distinct_key",
    },
    "cluster.identity.certificate_selection": {
        "standing_identities": "valid_identities",
    },
    "cluster.identity.certificates": {
        "CertificateFacts": "ParsedCertificate",
        "CertificatePlan": "CertificateTemplate",
        "Window": "ValidityPeriod",
    },
    "cluster.identity.chains": {
        "KnownIssuers": "IssuerCache",
        "judge_authority": "validate_authority",
        "judge_issuer": "validate_issuer",
        "judge_node": "validate_node",
        "judge_operator": "validate_operator",
    },
    "cluster.identity.credentials": {
        "OperatorFolder": "OperatorCredentials",
        "print_issuer": "serialize_issuer",
    },
    "cluster.identity.enrolment": {
        "InviteWish": "InviteOptions",
        "NotAccepted": "CredentialRejected",
        "found_cluster": "create_authority",
    },
    "cluster.identity.extensions": {
        "Kind": "CertificateKind",
        "Terms": "CertificateTerms",
    },
    "cluster.identity.merkle": {
        "climb": "root_from_proof",
        "plant": "build_tree",
    },
    "cluster.identity.names": {
        "lies_below": "is_in_subtree",
    },
    "cluster.identity.operator_log": {
        "gather": "merge_records",
    },
    "cluster.identity.operator_records": {
        "Other": "OpaqueCommand",
        "Statement": "OperatorStatement",
    },
    "cluster.identity.refusals": {
        "Refused": "ValidationFailure",
        "Rule": "ValidationRule",
    },
    "cluster.identity.templates": {
        "plan_authority": "authority_template",
        "plan_invite": "invite_template",
        "plan_issuer": "issuer_template",
        "plan_node": "node_template",
        "plan_operator": "operator_template",
    },
    "cluster.identity.tokens": {
        "print_token": "format_token",
    },
    "cluster.identity.validity": {
        "Standing": "CertificateStatus",
        "judge_standing": "certificate_status",
        "judge_validity": "validity_at",
    },
    "cluster.membership.admission_store": {
        "Countersigned": "AdmissionStore",
    },
    "cluster.membership.certificate_store": {
        "JudgeChain": "ChainValidator",
        "STRANGERS_MAX": "UNADMITTED_MAX",
        "Shown": "ValidatedChain",
        "ShownChains": "CertificateStore",
    },
    "cluster.membership.peer": {
        "Comparing": "LogSyncTimer",
        "Exchange": "StartSync",
        "OperatorSpoke": "OperatorRecordAccepted",
        "PersistPapers": "PersistRecords",
        "Withdrawn": "LocalNodeExcluded",
        "ask_for": "build_sync_request",
        "read_said": "parse_statements",
        "send_on": "build_push_requests",
    },
    "cluster.membership.record_store": {
        "Dossiers": "RecordStore",
    },
    "cluster.membership.records": {
        "MARKS_MAX": "FINGERPRINTS_MAX",
        "MARK_BYTES": "FINGERPRINT_BYTES",
        "Paper": "MembershipRecord",
        "PapersRequest": "SyncRequest",
        "decode_paper": "decode_membership_record",
        "decode_papers": "decode_membership_records",
        "encode_paper": "encode_membership_record",
        "encode_word": "wrap_statement",
        "mark_of": "fingerprint_of",
        "read_words": "unwrap_statements",
    },
    "cluster.membership.roster_delta": {
        "Learned": "RosterDelta",
        "NOTHING": "EMPTY_DELTA",
        "introduce": "to_member_identity",
    },
    "cluster.membership.sync_scheduler": {
        "Crowd": "JoinBatchTimer",
        "asks_for_all": "is_full_sync",
        "is_for_somebody_near": "can_redirect",
        "is_granted_by": "is_covered_by",
        "join_wishes": "merge_syncs",
        "narrow_wish": "narrow_sync",
        "take_wish": "pop_next_sync",
    },
    "cluster.node.factory": {
        "judge_with": "make_chain_validator",
    },
    "cluster.node.host": {
        "Answer": "MemberRpcHandler",
        "Gate": "EpochGate",
        "Host": "ClusterHost",
        "LOOK_ALONE_SECONDS": "RESOLVE_ALONE_SECONDS",
        "LOOK_SECONDS": "RESOLVE_SECONDS",
        "PAPERS": "SYNC_RPC",
        "PAPERS_AT_FIRST": "SYNC_BATCH_MIN",
        "PAPERS_AT_ONCE": "SYNC_BATCH_MAX",
        "unless_mute": "drop_blocked_sends",
    },
    "cluster.node.join_batcher": {
        "Reception": "JoinBatcher",
    },
    "cluster.node.lifecycle": {
        "EntryRefused": "EnrolmentRefused",
        "enter": "enrol_node",
        "load_own": "load_local_node",
        "renew_here": "renew_local_node",
        "set_aside": "archive_identity",
    },
    "cluster.node.state_store": {
        "Keeping": "ClusterStateStore",
        "Remembered": "PersistedClusterState",
        "forget": "delete_cluster_state",
    },
    "cluster.node.state_writer": {
        "CROWD_COUNT": "MASS_JOIN_COUNT",
        "PAPERS_MAX": "QUEUED_RECORDS_MAX",
        "Writing": "ClusterStateWriter",
    },
    "cluster.node.sync": {
        "Exchanges": "SyncRunner",
    },
    "cluster.rack.actuator": {
        "DISOBEY_SECONDS": "NONCOMPLIANCE_SECONDS",
        "LOOK_SECONDS_MAX": "POLL_AGE_SECONDS_MAX",
    },
    "cluster.rack.conservation": {
        "Sum": "ConservationMonitor",
    },
    "cluster.rack._legacy.demand": {
        "Demand": "DemandTracker",
        "Estimate": "DemandEstimate",
        "Load": "PowerSample",
    },
    "cluster.rack.emergency": {
        "Disputed": "UnconfirmedOverload",
        "Emergency": "EmergencyThrottle",
        "Proclaim": "BroadcastEmergency",
    },
    "cluster.rack.enforcement_grade": {
        "Activation": "EnforcementStatus",
        "SlotFact": "SlotObservation",
        "activation": "grade_enforcement",
    },
    "cluster.rack.fair_share": {
        "Claim": "ShareClaim",
        "Room": "ShareRange",
        "add_what_is_left": "distribute_surplus",
        "hand_out": "split_among_members",
    },
    "cluster.rack.ledger.account": {
        "Keep": "AppendEntry",
        "Say": "SendLedgerMessage",
    },
    "cluster.rack.ledger.closing": {
        "Closings": "EpochCloser",
        "Outcome": "EpochOutcome",
    },
    "cluster.rack.ledger.closing_statements": {
        "Words": "ClosingStatementStore",
    },
    "cluster.rack.ledger.commands": {
        "Decree": "PowerCommand",
        "Founded": "GenesisCommand",
        "Joined": "JoinCommand",
        "Retired": "RetireCommand",
        "check_decree": "check_power_command",
        "decode_decree": "decode_power_command",
        "encode_decree": "encode_power_command",
        "read_currency": "read_domain_id",
    },
    "cluster.rack.ledger.domain_config": {
        "Charter": "DomainConfig",
        "charters_of": "domain_configs_of",
        "read_charters": "read_domain_configs",
    },
    "cluster.rack.ledger.messages": {
        "Asked": "RollbackQuery",
        "Excess": "OverloadReport",
        "HasSwitched": "SwitchMessage",
        "Recalled": "RollbackResponse",
        "SignedStatement": "SignedClosingStatement",
        "Stated": "ClosingMessage",
        "Statement": "ClosingStatement",
        "Told": "AccountUpdate",
    },
    "cluster.rack.ledger.rollback_detection": {
        "Recollections": "RollbackDetector",
    },
    "cluster.rack.ledger.state": {
        "Book": "LedgerState",
        "Debt": "OutboxTransfer",
        "Entry": "LedgerEntry",
        "Summed": "LedgerSnapshot",
    },
    "cluster.rack.migration.commands": {
        "WorkDecree": "WorkloadCommand",
        "WorkDecrees": "WorkloadCommands",
        "decode_decree": "decode_workload_command",
        "encode_decree": "encode_workload_command",
        "read_decrees": "read_workload_commands",
    },
    "cluster.rack.migration.destination": {
        "Answer": "InboundResponse",
        "Arrivals": "MigrationDestination",
        "Fetch": "FetchCheckpoint",
        "Judge": "AdmissionPolicy",
        "Kind": "InboundRecordKind",
        "Known": "JobOwnership",
        "PLACES_MAX": "RESERVATIONS_MAX",
        "Place": "InboundReservation",
        "Record": "InboundRecord",
        "Rights": "OwnershipJournal",
        "Standing": "OwnershipStatus",
    },
    "cluster.rack.migration.effects": {
        "Dead": "JobStopped",
        "Dropped": "MigrationCancelled",
        "Give": "TransferOwnership",
        "Keep": "PersistOutcome",
        "Keeping": "OutboundRecordKind",
        "Kept": "WritePersisted",
        "NotKept": "PersistFailed",
        "Over": "MigrationEnded",
        "Plan": "MigrationPlan",
        "Say": "SendRequest",
        "Step": "MigrationStep",
    },
    "cluster.rack.migration.ownership": {
        "Right": "OwnershipToken",
        "SignedRight": "SignedOwnershipToken",
        "read_right": "read_ownership_token",
        "sign_right": "sign_ownership_token",
    },
    "cluster.rack.migration.policy": {
        "Cause": "MigrationCause",
        "Condition": "NodeConditions",
        "Held": "BlockedMigration",
        "Mover": "MigrationCandidate",
        "Proposal": "MigrationProposal",
    },
    "cluster.rack.migration.source": {
        "Departure": "MigrationSource",
        "MAY_BE_GIVEN_UP": "ABORTABLE_STEPS",
        "OVER": "FINAL_STEPS",
        "SAY_SECONDS": "RETRY_SECONDS",
        "SAY_SECONDS_MAX": "RETRY_SECONDS_MAX",
    },
    "cluster.rack.model": {
        "RackPower": "RackBudgetSummary",
    },
    "cluster.rack.power_domain": {
        "Part": "PowerDomain",
    },
    "cluster.rack.power_effects": {
        "EntryKept": "EntryPersisted",
        "KeepEntry": "PersistEntry",
    },
    "cluster.rack.rebalancing": {
        "Aim": "AllocationPolicy",
        "Gift": "ProposedTransfer",
        "Market": "Rebalancer",
    },
    "cluster.rack.rows": {
        "NOTHING_WANTED": "NO_DEMAND",
        "Promise": "PendingTransfer",
        "Row": "AccountReport",
        "Wants": "PowerDemand",
    },
    "cluster.rack.summary": {
        "Heard": "ObservedNode",
        "UNDECREED": "NO_RACK_BUDGET",
    },
    "cluster.rack.units": {
        "CurrencyId": "PowerDomainId",
    },
    "cluster.transport.connection": {
        "Conversation": "PeerConnection",
        "Introduce": "HelloFactory",
    },
    "cluster.transport.connection_limiter": {
        "Doorstep": "ConnectionLimiter",
        "DoorstepLimits": "PeerConnectionLimits",
        "Pace": "HandshakeRate",
    },
    "cluster.transport.resolver": {
        "Announced": "AdvertisedAddress",
        "Observed": "ObservedAddresses",
    },
    "cluster.transport.stream": {
        "Answer": "RpcResponse",
        "Answerer": "RpcHandler",
        "Note": "ErrorCallback",
    },
    "cluster.transport.traffic": {
        "Direction": "TrafficCounters",
    },
    "cluster.transport.udp": {
        "Datagrams": "UdpDriver",
    },
}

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

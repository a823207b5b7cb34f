"""Per module: released module-level names, and the `[module:]name` that replaces each."""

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

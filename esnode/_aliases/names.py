"""Per module: released module-level names, and the `[module:]name` that replaces each."""

NAMES: dict[str, dict[str, str]] = {
    "esnode.api.auth": {
        "Door": "AuthPolicy",
        "Guarded": "AuthMiddleware",
        "door_of": "auth_policy_of",
    },
    "esnode.api.certificate": {
        "LOOK_SECONDS": "POLL_SECONDS",
    },
    "esnode.api.endpoints": {
        "AGAIN_SECONDS": "RETRY_SECONDS",
        "Doors": "Endpoints",
    },
    "esnode.api.events": {
        "add_event_orders": "add_event_controls",
    },
    "esnode.api.gpus": {
        "add_gpu_orders": "add_gpu_controls",
    },
    "esnode.api.guardrails": {
        "add_rules_orders": "add_guardrail_controls",
        "add_rules_view": "add_guardrail_views",
    },
    "esnode.api.jobs": {
        "ORDERED": "STOP_PURPOSES",
        "add_job_orders": "add_job_controls",
        "caller_at_hand": "request_caller",
        "may_order": "authorize",
    },
    "esnode.api.migrations": {
        "STAYING_SCHEMA": "BLOCKED_JOBS_SCHEMA",
        "add_move_orders": "add_migration_controls",
        "add_move_views": "add_migration_views",
    },
    "esnode.api.publisher": {
        "Counts": "AgentCounters",
        "Serving": "SnapshotPublisher",
    },
    "esnode.api.request_body": {
        "BODY_BYTES_MAX": "esnode.api.web:BODY_BYTES_MAX",
        "BadOrder": "BadRequest",
        "bytes_of": "base64_field",
        "optional_of": "optional_string",
        "order_of": "json_body",
        "text_of": "required_string",
    },
    "esnode.api.responses": {
        "answer": "json_response",
        "problem": "error_response",
    },
    "esnode.api.server": {
        "CONTROL_PLACES_MAX": "CONTROL_CONNECTIONS_MAX",
        "OWN_FILES": "RESERVED_FILES",
    },
    "esnode.api.snapshot_cache": {
        "Board": "SnapshotCache",
        "Posted": "CachedSnapshot",
    },
    "esnode.api.status.gpu": {
        "Document": "esnode.runtime.documents:Document",
    },
    "esnode.cli": {
        "Program": "RootGroup",
    },
    "esnode.cli.audit": {
        "shown": "format_entry",
        "telling_unreadable": "exit_if_unreadable",
    },
    "esnode.cli.cluster.admission": {
        "Speaker": "OperatorSession",
        "speaker": "operator_session",
        "tell": "print_accepted",
        "with_orders": "with_signing_options",
    },
    "esnode.cli.cluster.bootstrap": {
        "FIRST_OPERATOR": "esnode.sdk._authority:FIRST_OPERATOR",
        "SEEDS_OF_A_TOKEN": "TOKEN_SEEDS_MAX",
    },
    "esnode.cli.cluster.certificate": {
        "Shown": "CertificateView",
    },
    "esnode.cli.cluster.drain": {
        "COUNTED": "esnode.sdk._drains:COUNTED",
        "DRAINED": "esnode.sdk._drains:DRAINED",
        "DRAINING": "esnode.sdk._drains:DRAINING",
        "STAYING_SCHEMA": "esnode.sdk._drains:STAYING_SCHEMA",
    },
    "esnode.cli.cluster.enrolment": {
        "ORDER_SECONDS": "REQUEST_TIMEOUT_SECONDS",
        "approval_hint": "esnode.sdk._enrolment:approval_hint",
        "check_no_node": "esnode.cli._legacy:check_no_node",
        "joined_document": "esnode.sdk._enrolment:joined_document",
        "kept_name": "previous_name",
        "order_join": "request_join",
        "order_rejoin": "request_rejoin",
        "previous_name": "esnode.sdk._enrolment:previous_name",
        "renew_stopped_node": "esnode.cli._legacy:renew_stopped_node",
        "save_stopped_node": "esnode.sdk._enrolment:save_stopped_node",
        "save_stopped_return": "esnode.cli._legacy:save_stopped_return",
        "waiting_line": "approval_hint",
    },
    "esnode.cli.cluster.issuer": {
        "ISSUER_DAYS": "esnode.sdk._authority:ISSUER_DAYS",
    },
    "esnode.cli.job.routing": {
        "JobNode": "esnode.sdk._job_search:JobNode",
        "LOCATE_SECONDS": "esnode.sdk._job_search:LOCATE_SECONDS",
        "LocatedJob": "esnode.sdk._job_search:LocatedJob",
        "OWNED_PHASES": "esnode.sdk._job_search:OWNED_PHASES",
    },
    "esnode.cli.job.submit": {
        "TRIES": "esnode.sdk._job_control:TRIES",
        "WATCH_SECONDS": "esnode.sdk._jobs:WATCH_SECONDS",
    },
    "esnode.cli.job.views": {
        "SHORT": "esnode.display.jobs:SHORT",
    },
    "esnode.cli.power.changes": {
        "apply_change": "esnode.cli._legacy:apply_change",
        "fetch_domain": "esnode.cli._legacy:fetch_domain",
    },
    "esnode.cli.power.genesis": {
        "enforcement": "esnode.cli._legacy:enforcement",
    },
    "esnode.cli.power.limit_preview": {
        "shortfalls": "esnode.sdk._limit_warnings:shortfalls",
    },
    "esnode.cli.power.limit_report": {
        "fetch_limits": "esnode.sdk._limit_status:fetch_limits",
        "find_limit": "esnode.cli._legacy:find_limit",
    },
    "esnode.cli.power.rack_reader": {
        "layout_of": "esnode.sdk._capacity:layout_of",
        "read_domain": "esnode.sdk._capacity:read_domain",
    },
    "esnode.cli.power.shadow": {
        "predict_period": "esnode.sdk._predictions:predict_period",
    },
    "esnode.cli.shared.forwarding": {
        "STATUS_SECONDS": "esnode.sdk._session:STATUS_SECONDS",
    },
    "esnode.console.screens.common": {
        "is_intended_capping": "esnode.readings.older_agents:is_intended_capping",
    },
    "esnode.display.alerts": {
        "ROUTINE_KINDS": "esnode.sdk._alerts:ROUTINE_KINDS",
        "list_alerts": "esnode.sdk._alerts:list_alerts",
        "standalone_alerts": "esnode.sdk._alerts:standalone_alerts",
    },
    "esnode.display.filter": {
        "Order": "SortOrder",
    },
    "esnode.cli.cluster.screen": {
        "Wish": "StatusOptions",
    },
    "esnode.cli.cluster.status": {
        "wish_of": "parse_status_options",
        "with_looks": "with_table_options",
    },
    "esnode.display.table": {
        "Look": "TableStyle",
    },
    "esnode.cli.control": {
        "word_line": "verdict_line",
    },
    "esnode.cli.demo": {
        "OneWish": "SingleNodeOptions",
        "told_in_one_line": "exit_on_demo_error",
    },
    "esnode.cli.demo.budget_checker": {
        "Board": "GpuPowerSpec",
        "Gpu": "GpuLimitHistory",
        "Over": "BudgetViolation",
        "Verdict": "BudgetCheckResult",
        "Witness": "BudgetChecker",
    },
    "esnode.cli.demo.cluster": {
        "Demo": "DemoCluster",
        "Machine": "DemoNode",
    },
    "esnode.cli.demo.job": {
        "Traveller": "MigrationScenario",
    },
    "esnode.cli.demo.load": {
        "play": "apply_load",
    },
    "esnode.cli.demo.power": {
        "RackNow": "DemoRackState",
        "Racks": "DemoRacks",
    },
    "esnode.cli.demo.screen": {
        "ClusterWish": "ClusterDemoOptions",
    },
    "esnode.cli.job.client": {
        "LETTERS_MIN": "ID_CHARACTERS_MIN",
    },
    "esnode.cli.job.migrate": {
        "COPY_OVER": "esnode.sdk._migration:COPY_OVER",
        "FOLLOW_SECONDS": "esnode.sdk._migration:FOLLOW_SECONDS",
        "HELD_UP": "STALL_MESSAGES",
        "LOOK_SECONDS": "POLL_SECONDS",
        "MOVES_PATH": "esnode.sdk._migration:MOVES_PATH",
        "MOVES_SCHEMA": "esnode.sdk._migration:MOVES_SCHEMA",
        "OPTIONS_SCHEMA": "esnode.sdk._migration:OPTIONS_SCHEMA",
        "PLACE_SECONDS": "esnode.sdk._migration:PLACE_SECONDS",
    },
    "esnode.cli.job.reclaim": {
        "EPOCHS_AHEAD": "esnode.sdk._reclaim:EPOCHS_AHEAD",
        "HAVING": "OWNING_PHASES",
        "OWNING_PHASES": "esnode.sdk._reclaim:OWNING_PHASES",
        "SCHEMA": "esnode.sdk._reclaim:WHEREABOUTS_SCHEMA",
    },
    "esnode.cli.power.budget": {
        "budget_progress": "esnode.cli._legacy:budget_progress",
        "obedience": "budget_progress",
    },
    "esnode.cli.power.client": {
        "FOLLOW_SECONDS": "esnode.sdk._progress:POLL_SECONDS",
        "Look": "PowerContext",
        "P": "esnode.cli.shared.options:P",
        "PATH": "esnode.cli.shared.slot_advice:PATH",
        "PROGRESS_DELAY_SECONDS": "esnode.sdk._progress:QUIET_SECONDS",
        "R": "esnode.cli.shared.options:R",
        "REPORT_SECONDS": "esnode.sdk._context:REPORT_SECONDS",
        "SCHEMA": "esnode.cli.shared.slot_advice:SCHEMA",
        "TOLD_SECONDS": "PROGRESS_DELAY_SECONDS",
        "exits_on_rejection": "esnode.cli._legacy:exits_on_rejection",
        "follow": "esnode.cli._legacy:follow",
        "look_around": "fetch_power_context",
        "poll_power_context": "esnode.cli._legacy:poll_power_context",
        "tells_refusals": "exits_on_rejection",
    },
    "esnode.cli.power.gate": {
        "ASK_SECONDS": "POLL_SECONDS",
        "TOLD_SECONDS": "PROGRESS_DELAY_SECONDS",
        "FREE_STATES": "esnode.power.admin.gate_check:FREE_STATES",
        "UNSURE_STATES": "esnode.power.admin.gate_check:UNSURE_STATES",
        "judge": "evaluate_gate",
        "look": "query_gate",
    },
    "esnode.cli.power.members": {
        "closing": "retire_progress",
        "entry": "join_progress",
        "join_progress": "esnode.cli._legacy:join_progress",
        "retire_progress": "esnode.cli._legacy:retire_progress",
    },
    "esnode.cli.power.wizard": {
        "ask_all": "prompt_rack_spec",
        "ask_wish": "run_wizard",
    },
    "esnode.cli.release": {
        "others_than": "other_gpu_holders",
    },
    "esnode.display.cluster_text": {
        "printable": "cell_text",
    },
    "esnode.cli.shared.completion": {
        "Names": "NameCompleter",
        "STANDING_FOR": "METAVAR_TYPES",
        "offer_names": "attach_completers",
    },
    "esnode.cli.shared.context": {
        "AgentNotFound": "esnode.connection:AgentNotFound",
        "NoAgentThere": "esnode.connection:AgentNotFound",
        "agent_folder": "esnode.config.load:agent_folder",
        "config_of_asker": "client_config",
        "options_again": "agent_options",
    },
    "esnode.cli.shared.interrupts": {
        "saying_what_goes_on": "message_on_interrupt",
    },
    "esnode.cli.shared.options": {
        "ask_first": "confirm",
        "control_door": "control_endpoint",
        "held_state_folder": "locked_state_folder",
        "not_done": "exit_cancelled",
        "reading_door": "query_endpoint",
        "reading_what": "parsing_response",
        "tells_errors_in_one_line": "exits_on_error",
    },
    "esnode.cli.shared.slot_advice": {
        "ask_for_place": "fetch_slot_hint",
        "place_line": "slot_hint",
        "reserved_floor_hint": "esnode.sdk._text:reserved_floor_hint",
    },
    "esnode.cli.shared.text": {
        "pass_on": "echo_document",
        "readable": "sanitize_document",
        "say": "echo",
        "say_afresh": "echo_screen",
        "say_over": "echo_progress",
        "say_painted": "echo_colored",
    },
    "esnode.cli.simulated.selection": {
        "told_in_one_line": "exit_on_store_error",
    },
    "esnode.client": {
        "Door": "AgentEndpoint",
        "ServedEvent": "ServerSentEvent",
        "ask": "request_document",
        "socket_door": "socket_endpoint",
        "url_door": "url_endpoint",
    },
    "esnode.config.load": {
        "PREDECESSORS_MODES": "LEGACY_MODE_KEYS",
    },
    "esnode.config.values": {
        "word_duration": "format_duration",
    },
    "esnode.control.audit": {
        "Entry": "AuditEntry",
    },
    "esnode.control.audit.entries": {
        "entry_would": "entry_dry_run",
    },
    "esnode.control.audit.reader": {
        "Entry": "AuditEntry",
        "Verified": "AuditVerification",
    },
    "esnode.control.capabilities": {
        "AGAIN_SECONDS": "PROBE_INTERVAL_SECONDS",
        "Abilities": "CapabilityProber",
        "Ability": "HostCapability",
        "FIRST_SECONDS": "INITIAL_DELAY_SECONDS",
        "why_no_signals": "signal_permission_error",
    },
    "esnode.control.conditions": {
        "Plight": "ConditionMonitor",
        "SHORT_RATIO": "SHORTFALL_RATIO",
    },
    "esnode.control.controllers": {
        "OwnActs": "LocalControllers",
    },
    "esnode.control.cooling.controller": {
        "Cooling": "CoolingController",
        "KEEP_SECONDS": "PERSIST_SECONDS",
        "LOOK_SECONDS": "POLL_SECONDS",
    },
    "esnode.control.cooling.limits": {
        "HeldLimits": "ThermalLimits",
        "Hold": "ThermalLimit",
    },
    "esnode.control.cooling.monitor": {
        "HeatWatch": "ThermalMonitor",
    },
    "esnode.control.cooling.policy": {
        "Care": "ThermalDecision",
        "Kept": "SavedGpuThermalState",
        "Settings": "ThermalSettings",
        "ThermalCare": "ThermalPolicy",
    },
    "esnode.control.cooling.proposals": {
        "PROMISE_SECONDS": "RESTART_DEADLINE_SECONDS",
        "keep_away": "exclude_gpu",
        "less_power": "lower_power_limit",
    },
    "esnode.control.cooling.state_store": {
        "BadHeatMemory": "InvalidThermalState",
        "HeatMemory": "SavedThermalState",
        "keep_heat": "save_thermal_state",
        "read_heat": "load_thermal_state",
    },
    "esnode.control.eviction": {
        "Leaving": "EvictionAuthorizer",
    },
    "esnode.control.executor": {
        "Acting": "ActionExecutor",
        "IDLE_LOOK_SECONDS": "IDLE_POLL_SECONDS",
        "LOOK_SECONDS": "POLL_SECONDS",
        "MEMORY": "STATE_FILE",
    },
    "esnode.control.guardrails.rules": {
        "Condition": "RuleState",
        "Memory": "GuardrailState",
        "Rules": "Guardrails",
        "STANDING_SECONDS": "VERDICT_TTL_SECONDS",
        "Standing": "RecentVerdict",
    },
    "esnode.control.guardrails.state_store": {
        "BadMemory": "InvalidGuardrailState",
        "decode_memory": "decode_guardrail_state",
        "encode_memory": "encode_guardrail_state",
    },
    "esnode.control.guardrails.types": {
        "Do": "Execute",
        "Result": "ActionResult",
        "Would": "DryRun",
    },
    "esnode.control.preemption": {
        "LOOK_SECONDS": "POLL_SECONDS",
        "Yielding": "PreemptionAuthorizer",
    },
    "esnode.control.priority_throttling": {
        "LOOK_SECONDS": "POLL_SECONDS",
        "PART": "WEIGHT_DIVISOR",
        "Sharing": "PriorityThrottler",
    },
    "esnode.daemon._assembly.control": {
        "make_acting": "make_executor",
    },
    "esnode.daemon._assembly.migration": {
        "make_moves": "make_migration_service",
    },
    "esnode.daemon._assembly.power": {
        "make_powering": "make_power_controller",
    },
    "esnode.daemon._assembly.workloads": {
        "make_own_acts": "make_local_controllers",
    },
    "esnode.daemon.node": {
        "QUICK_SECONDS": "esnode.daemon._collection:QUICK_SECONDS",
    },
    "esnode.drivers.access": {
        "SwitchedGpus": "GatedGpuDriver",
    },
    "esnode.drivers.calls": {
        "CallHangs": "DeviceCallTimeout",
    },
    "esnode.drivers.composite": {
        "SeveralGpus": "CompositeGpuDriver",
    },
    "esnode.drivers.descriptor_cache": {
        "KeptFiles": "DescriptorCache",
    },
    "esnode.drivers.device_files": {
        "Holder": "DeviceHolder",
        "Holders": "DeviceHolders",
    },
    "esnode.drivers.drm.clients": {
        "Client": "DrmClient",
        "Clients": "DrmClients",
        "LOOK_SECONDS": "SCAN_SECONDS",
    },
    "esnode.drivers.drm.fields": {
        "Fields": "SysfsFieldReader",
        "explained": "with_absence_reasons",
    },
    "esnode.drivers.ethtool": {
        "ROOM_BYTES": "BUFFER_BYTES",
    },
    "esnode.drivers.hwmon": {
        "KeptChips": "ChipCache",
    },
    "esnode.drivers.nvme": {
        "NEEDS_RIGHT": "NEEDS_PRIVILEGE",
    },
    "esnode.drivers.nvml.detail": {
        "DetailMemory": "DetailCache",
    },
    "esnode.drivers.nvml.events": {
        "AT_ONCE": "BATCH_MAX",
    },
    "esnode.drivers.nvml.fields": {
        "Fields": "NvmlFieldReader",
    },
    "esnode.drivers.nvml.links": {
        "LinkMemory": "LinkCache",
    },
    "esnode.drivers.nvml.slow_fields": {
        "HARDLY_EVER": "STATIC_CACHE_FACTOR",
        "SELDOM_SECONDS": "CACHE_SECONDS",
        "Seldom": "SlowFieldCache",
    },
    "esnode.drivers.release": {
        "Held": "GpuReleaseStatus",
        "LOOK_SECONDS": "POLL_SECONDS",
        "Releasing": "GpuReleaseManager",
    },
    "esnode.drivers.simulated.changes": {
        "follow": "apply_event",
    },
    "esnode.drivers.simulated.driver": {
        "Reports": "EventDetector",
    },
    "esnode.drivers.simulated.parts": {
        "Individual": "BoardVariation",
        "Part": "GpuModel",
        "individual": "board_variation",
    },
    "esnode.drivers.simulated.physics": {
        "Operation": "OperatingPoint",
    },
    "esnode.federation.admission": {
        "is_let_in": "wait_for_admission",
    },
    "esnode.federation.cluster_peers": {
        "ASK_SECONDS": "RPC_TIMEOUT_SECONDS",
        "ClusterNeighbours": "ClusterPeers",
    },
    "esnode.federation.events": {
        "KEPT_EVENTS": "RETAINED_EVENTS",
    },
    "esnode.federation.operator_text": {
        "Naming": "NodeNameLookup",
    },
    "esnode.federation.peers": {
        "AskFailed": "PeerRequestFailed",
        "Neighbour": "PeerNode",
        "Neighbours": "MigrationPeers",
    },
    "esnode.federation.renewal": {
        "AHEAD_SECONDS": "RENEW_BEFORE_SECONDS",
        "ASKED_MAX": "CANDIDATES_MAX",
        "LOOK_SECONDS": "CHECK_INTERVAL_SECONDS",
        "Part": "RenewableMembership",
        "Renewing": "CertificateRenewer",
    },
    "esnode.federation.reports": {
        "state_of": "cluster.node.member_state:state_of",
    },
    "esnode.federation.service": {
        "KEEP_SECONDS": "PERSIST_TIMEOUT_SECONDS",
        "Peering": "ClusterService",
    },
    "esnode.federation.stats": {
        "count_cluster": "cluster_stats",
    },
    "esnode.federation.status": {
        "ClusterKnown": "ClusterSnapshot",
        "OtherView": "RemoteView",
        "Told": "ReportedNodeState",
    },
    "esnode.federation.status_rows": {
        "GONE": "DEPARTED_STATES",
        "HERE": "LIVE_STATES",
        "of_member": "member_row",
        "rack_of": "build_rack_row",
    },
    "esnode.federation.status_warnings": {
        "Troubles": "ClusterFaults",
    },
    "esnode.federation.view": {
        "AT_ONCE": "CONCURRENT_REQUESTS_MAX",
        "FORGOTTEN_SECONDS": "VIEW_EXPIRY_SECONDS",
        "KEPT_SECONDS": "CACHE_SECONDS",
    },
    "esnode.metrics": {
        "Dropped": "DroppedSeries",
        "View": "MetricsView",
    },
    "esnode.metrics.alias_rows": {
        "ALONE": "NO_EQUIVALENT_HELP",
    },
    "esnode.metrics.aliases_detail": {
        "old_gpu": "legacy_gpu",
    },
    "esnode.metrics.dependencies": {
        "ANYTHING": "UNTRACKED",
        "Watched": "AccessTracker",
    },
    "esnode.metrics.model": {
        "Dropped": "DroppedSeries",
        "EventStats": "esnode.telemetry.events.counters:EventStats",
        "Outcome": "SourceOutcome",
        "View": "MetricsView",
    },
    "esnode.metrics.render": {
        "KEPT_SELECTIONS": "CACHED_SELECTIONS",
    },
    "esnode.metrics.system": {
        "LOST_TRACKS": "CONNTRACK_FAILURES",
    },
    "esnode.metrics.textfile": {
        "WRITTEN": "TEXTFILE",
        "written_blocks": "textfile_blocks",
    },
    "esnode.migration._transfer.admission": {
        "Account": "LocalAccounts",
        "LOOKED_MAX": "CACHE_ENTRIES_MAX",
        "MachineJudge": "JobAdmission",
        "at_its_best": "with_healthy_gpus",
    },
    "esnode.migration._transfer.backoff": {
        "PAUSE_FACTOR": "BACKOFF_FACTOR",
        "PAUSE_SECONDS": "BACKOFF_SECONDS",
        "PAUSE_SECONDS_MAX": "BACKOFF_SECONDS_MAX",
        "pause_left_seconds": "backoff_remaining_seconds",
    },
    "esnode.migration._placement.blocked": {
        "STAYING": "BLOCKED_JOBS_RPC",
        "Stay": "BlockedJob",
        "Staying": "BlockedJobs",
        "TOLD_JOBS_MAX": "RESPONSE_JOBS_MAX",
    },
    "esnode.migration._transfer.checkpoint_receiver": {
        "KEPT_SECONDS": "RETENTION_SECONDS",
        "Luggage": "CheckpointReceiver",
        "place_of": "checkpoint_location",
        "takes_along": "needs_checkpoint_transfer",
        "why_not_carried": "why_not_transferable",
    },
    "esnode.migration._transfer.checkpoint_sender": {
        "LOOK_SECONDS": "ESTIMATE_SECONDS",
        "Offers": "CheckpointSender",
    },
    "esnode.migration.checkpoints.blocking": {
        "DiskSilent": "DiskTimeout",
        "Threads": "DiskThreadPool",
        "side_by_side": "run_workers",
    },
    "esnode.migration.checkpoints.cleanup": {
        "HEAP": "TRASH",
    },
    "esnode.migration.checkpoints.client": {
        "Pull": "CheckpointDownload",
        "PullFailed": "DownloadFailed",
        "Ticket": "DownloadTicket",
    },
    "esnode.migration.checkpoints.errors": {
        "NoRoom": "NoDiskSpace",
        "NotTheSame": "ManifestMismatch",
        "lines_for": "translate_os_errors",
        "shown": "escape_name",
    },
    "esnode.migration.checkpoints.fetch_state": {
        "Ask": "FetchRequest",
        "Fetching": "FetchState",
        "GivenUp": "FetchAborted",
        "Step": "FetchAction",
    },
    "esnode.migration.checkpoints.progress": {
        "Meter": "TransferMeter",
        "Progress": "TransferProgress",
    },
    "esnode.migration.checkpoints.requests": {
        "Passage": "TransferId",
        "QUESTION": "CHECKPOINT_RPC",
        "Question": "CheckpointRequest",
        "Wanted": "RequestedRanges",
        "decode_question": "decode_checkpoint_request",
        "encode_question": "encode_checkpoint_request",
    },
    "esnode.migration.checkpoints.restore": {
        "Owner": "FileOwner",
        "lay_out": "restore_checkpoint",
    },
    "esnode.migration.checkpoints.safe_open": {
        "Mark": "FileFingerprint",
        "Place": "TreeLocation",
        "mark_of": "file_fingerprint",
    },
    "esnode.migration.checkpoints.server": {
        "Offer": "CheckpointOffer",
        "Serving": "CheckpointServer",
    },
    "esnode.migration.checkpoints.shared_storage": {
        "Proof": "SharedVerification",
        "prove": "verify_shared",
        "put_on_disk": "sync_checkpoint",
    },
    "esnode.migration.checkpoints.staging": {
        "Claim": "DeclaredSize",
        "Staged": "StagedCheckpoint",
        "Staging": "StagingArea",
    },
    "esnode.migration.checkpoints.transport": {
        "Carrier": "CheckpointTransport",
        "CarryFailed": "TransferFailed",
        "CarryRefused": "TransferRefused",
    },
    "esnode.migration.checkpoints.tree": {
        "ChunkOf": "FileChunk",
        "Survey": "TreeScan",
        "Taken": "HashedTree",
        "survey": "scan_tree",
        "take": "hash_tree",
    },
    "esnode.migration.checkpoints.workdir": {
        "Home": "WorkdirSwap",
        "LAID": "RESTORED_MARKER",
        "LAYING": "RESTORING_MARKER",
        "laid_since": "restore_times",
    },
    "esnode.migration.checkpoints.writer": {
        "Filling": "CheckpointWriter",
    },
    "esnode.migration._placement.cluster_scheduler": {
        "AGAIN_SECONDS": "RETRY_SECONDS",
        "ASKED": "SEARCHING",
        "LOOKED_MAX": "SEARCH_RESULTS_MAX",
        "LOOK_SECONDS": "POLL_SECONDS",
        "Looked": "PlacementSearch",
        "MACHINE": "CAPACITY_RPC",
        "Seeker": "ClusterScheduler",
    },
    "esnode.migration._transfer.counters": {
        "MoveCounts": "MigrationCounters",
    },
    "esnode.migration._queries.document": {
        "describe_held": "describe_blocked",
        "describe_place": "describe_reservation",
        "describe_trip": "describe_migration",
    },
    "esnode.migration._placement.evacuation": {
        "AGAIN_SECONDS": "RETRY_SECONDS",
        "LOOK_SECONDS": "POLL_SECONDS",
        "LeavingRules": "EvacuationGuardrails",
        "OWN_CAUSES": "AUTOMATIC_CAUSES",
    },
    "esnode.migration._transfer.inbound": {
        "Answering": "InboundMigrations",
    },
    "esnode.migration._transfer.job_wire": {
        "TooLarge": "JobTooLarge",
        "Work": "MigratingJob",
        "decode_work": "decode_job",
        "encode_work": "encode_job",
    },
    "esnode.migration._queries.listing": {
        "KEPT_SECONDS": "CACHE_SECONDS",
        "Listing": "JobLister",
        "Told": "NodeJobs",
    },
    "esnode.migration._queries.listing_wire": {
        "TOLD_BYTES_MAX": "RESPONSE_BYTES_MAX",
        "TOLD_JOBS_MAX": "RESPONSE_JOBS_MAX",
        "decode_told": "decode_job_list",
        "each_once": "merge_job_lists",
        "encode_told": "encode_job_list",
    },
    "esnode.migration._transfer.machine_wire": {
        "T": "esnode.runtime.decoding:T",
    },
    "esnode.migration._placement.node_selection": {
        "ASKED_MAX": "QUERIED_NODES_MAX",
        "HEAR_SECONDS": "TRIGGER_INTERVAL_SECONDS",
        "Option": "NodeOption",
        "better_ones": "better_nodes",
        "room_makers": "preemption_nodes",
        "would_make_room": "can_preempt_on",
    },
    "esnode.migration._transfer.outbound": {
        "CheckpointOf": "CheckpointProvider",
        "LOOK_SECONDS": "POLL_SECONDS",
        "Trip": "OutboundMigration",
        "TripMeans": "MigrationDependencies",
    },
    "esnode.migration._transfer.outbound_manager": {
        "KEPT_TRIPS": "HISTORY_MAX",
        "Mover": "OutboundManager",
    },
    "esnode.migration._transfer.ownership": {
        "BookRights": "JournalOwnership",
        "known_of": "ownership_of",
        "right_of": "ownership_token_for",
    },
    "esnode.migration._recovery.reclaim": {
        "LOOK_SECONDS": "POLL_SECONDS",
        "STANDING": "OWNERSHIP_RPC",
        "Sighting": "PeerJobRecord",
        "Standing": "OwnershipMonitor",
    },
    "esnode.migration._transfer.replacement": {
        "LOOK_SECONDS": "POLL_SECONDS",
        "LOST_LOOKS": "UNPLACED_POLLS_MAX",
        "SERVING": "READINESS_RPC",
        "Serving": "ServerStatus",
        "Stage": "ReplacementStage",
    },
    "esnode.migration._transfer.replicas": {
        "Copies": "ReplacementJobs",
        "Vain": "FailedReplacement",
        "heir_of": "replacement_of",
    },
    "esnode.migration.service": {
        "Moves": "MigrationService",
        "NotMoved": "MigrationRefused",
    },
    "esnode.migration._transfer.verified_checkpoints": {
        "Proved": "VerifiedCheckpoints",
    },
    "esnode.policy.job_actions": {
        "MIGRATION_COOLDOWN_SECONDS": "cluster.rack.migration.policy:COOL_DOWN_SECONDS",
    },
    "esnode.power.admin.budgets": {
        "find_charter": "find_domain_config",
    },
    "esnode.power.admin.errors": {
        "CannotOrder": "PowerCommandError",
        "check_none": "raise_if_any",
    },
    "esnode.power.admin.genesis": {
        "FoundedSlot": "GenesisSlot",
        "Founding": "GenesisPlan",
    },
    "esnode.power.admin.genesis_file": {
        "Wish": "RackSpec",
        "WishedSlot": "SlotSpec",
        "read_wish": "read_rack_spec",
    },
    "esnode.power.admin.inventory": {
        "CurrencyKnown": "InventoryDomain",
        "HERE": "REPORTING_STATES",
        "Machine": "InventoryNode",
        "RETURNING": "MEMBER_STATES",
        "SlotKnown": "InventorySlot",
        "currency_of": "find_domain",
        "read_currencies": "read_domains",
        "whole_of": "integer_of",
    },
    "esnode.power.admin.memberships": {
        "Newcomer": "SlotAssignment",
    },
    "esnode.power.admin.proposal": {
        "Own": "LocalPowerBounds",
        "Proposal": "RackProposal",
        "read_own": "read_local_bounds",
    },
    "esnode.power.report.audit": {
        "keep_gate_file": "sync_gate_file",
    },
    "esnode.power.enforce.cap_writer": {
        "OBEY_SECONDS_MIN": "APPLY_SECONDS_MIN",
        "PowerHardware": "CapWriter",
        "TOLD_MAX": "RECENT_NOTICES_MAX",
        "Told": "DeviceNotice",
    },
    "esnode.power.capacity.demand": {
        "demand_steps": "esnode.power.report._held_demand:demand_steps",
    },
    "esnode.power.controller": {
        "CAP_NOT_ENFORCED": "esnode.power._mode:CAP_NOT_ENFORCED",
        "ALONE": "OFFLINE",
        "ALONE_SECONDS": "OFFLINE_DELAY_SECONDS",
        "FORGETS": "PERSISTENCE_OFF",
        "HOLD_SECONDS": "esnode.power.lifecycle.no_budget:HOLD_SECONDS",
        "LET_GO": "GPUS_RELEASED",
        "NOT_KEPT": "esnode.power._mode:CAP_NOT_ENFORCED",
        "Powering": "PowerController",
        "rack_currency": "rack_domain",
    },
    "esnode.power.plan.node_demand": {
        "Wishes": "NodeDemandEstimator",
    },
    "esnode.power.dependencies": {
        "Hardwareless": "NoPowerHardware",
        "Means": "PowerDependencies",
        "PowerTerms": "NodePowerSettings",
        "STANDING_SECONDS": "ONGOING_ALARM_SECONDS",
    },
    "esnode.power.plan.device_limits": {
        "DeviceView": "esnode.power.plan._device_views:DeviceView",
        "Devices": "PowerDevices",
    },
    "esnode.power.measure.device_draws": {
        "Draws": "DrawTracker",
        "LOOK_SECONDS_MAX": "POLL_AGE_SECONDS_MAX",
        "NEWS_WATTS": "SIGNIFICANT_CHANGE_WATTS",
    },
    "esnode.power.gate": {
        "Gate": "PowerGate",
    },
    "esnode.power.plan.split": {
        "limit_at_value": "esnode.power._legacy:limit_at_value",
        "Chassis": "esnode.power.measure.supply:Chassis",
    },
    "esnode.power.governor": {
        "ARRANGE_SECONDS": "REBALANCE_SECONDS",
        "Governed": "PowerGovernor",
        "LOOK_SECONDS": "POLL_SECONDS",
        "tell_of": "report_effect",
    },
    "esnode.power.rack.ledger_store": {
        "Kept": "OnPersisted",
        "Ledgers": "LoadedLedgers",
        "PowerLogs": "LedgerStore",
    },
    "esnode.power.plan.arbiter": {
        "Claim": "LimitClaim",
        "Source": "ClaimSource",
    },
    "esnode.power.measure.compliance": {
        "Obedience": "ComplianceMonitor",
        "TOLD_READINGS": "ALARM_READINGS",
    },
    "esnode.power.plan.external_writers": {
        "CameBack": "LimitReset",
        "ForeignWriters": "ExternalWriters",
        "GivenUp": "LimitContested",
        "LowerAgain": "ExternallyRaised",
        "LowerRespected": "ExternallyLowered",
        "PEACE_SECONDS": "QUIET_SECONDS",
    },
    "esnode.power.plan.rejected_raises": {
        "RefusedRaises": "RejectedRaises",
    },
    "esnode.power.measure.settling": {
        "SettleSeen": "ObservedSettleTime",
        "Settling": "SettleTimeTracker",
        "has_come_down_unheard": "was_lowered_unconfirmed",
    },
    "esnode.power.measure.uncapped_estimate": {
        "Rest": "UncappedLoadEstimator",
    },
    "esnode.power.measure.demand.serving_reserve": {
        "ServingReserve": "esnode.power.measure.demand._legacy.serving_reserve:ServingReserve",
    },
    "esnode.power.measure.snapshot_loads": {
        "Learning": "esnode.power._legacy:UncappedLoadSampler",
        "STILL_RATIO": "esnode.power._legacy:STILL_RATIO",
        "UncappedLoadSampler": "esnode.power._legacy:UncappedLoadSampler",
        "held_back_watts": "esnode.power._legacy:held_back_watts",
        "gpus_that_forget": "gpus_without_persistence",
    },
    "esnode.power.rack.mounts": {
        "FLEETING": "EPHEMERAL_FILE_SYSTEMS",
        "fleeting_line": "ephemeral_reason",
    },
    "esnode.power.rack.offline": {
        "Alone": "OfflineHost",
        "LonePeer": "OfflinePeer",
        "open_alone": "open_offline_host",
    },
    "esnode.power.rack.rack_state": {
        "Heard": "RackStateCache",
    },
    "esnode.power.enforce.setter": {
        "SetterGone": "SetterUnavailable",
    },
    "esnode.power.enforce.setter.remote": {
        "SetterGone": "SetterUnavailable",
    },
    "esnode.power.report.status": {
        "MateFact": "PeerPowerReport",
        "PowerKnown": "PowerStatus",
        "Slots": "BudgetConsumers",
    },
    "esnode.power.report.status_rack": {
        "describe_currency": "describe_domain",
    },
    "esnode.power.report.status_remote": {
        "ToldNode": "RemoteNodeReport",
        "describe_power_elsewhere": "describe_remote_rack_power",
    },
    "esnode.power.measure.uncapped_bound": {
        "Besides": "UncappedLoadBound",
    },
    "esnode.power.view": {
        "known_of": "power_status_of",
    },
    "esnode.readings.app": {
        "owner_word": "owner_from_url",
        "word_endpoint": "display_url",
    },
    "esnode.readings.events": {
        "GpuTrouble": "GpuFault",
    },
    "esnode.readings.gpu": {
        "Keeper": "ProcessOwner",
    },
    "esnode.readings.snapshot": {
        "Flag": "DegradationFlag",
    },
    "esnode.readings.textfile": {
        "WrittenFamily": "TextfileFamily",
        "WrittenFile": "TextfileStatus",
    },
    "esnode.readings.thermal_severity": {
        "Level": "ThermalLevel",
        "Look": "ThermalSample",
        "Scale": "ThermalThresholds",
        "Warmth": "SensorTemperature",
        "look_of": "thermal_sample",
        "scale_below": "thresholds_below",
    },
    "esnode.runtime.log": {
        "tell_change": "esnode.daemon.node:log_state_change",
    },
    "esnode.runtime.signals": {
        "HEARD": "HANDLED_SIGNALS",
        "run_outlasting_signals": "run_with_graceful_shutdown",
    },
    "esnode.runtime.state_dir": {
        "StateFolder": "StateDirectory",
    },
    "esnode.runtime.timer": {
        "next_beat": "next_aligned_time",
        "sleep_to_beat": "sleep_aligned",
    },
    "esnode.runtime.user_directory": {
        "DirectorySilent": "UserLookupTimeout",
        "ask_directory": "run_user_lookup",
    },
    "esnode.schedulers.health": {
        "GATE_SECONDS": "esnode.control.conditions:GATE_SECONDS",
    },
    "esnode.sdk._capacity_document": {
        "render_capacity": "esnode.cli.power.capacity_screen:render_capacity",
    },
    "esnode.sdk._jobs": {
        "OVER": "TERMINAL_PHASES",
        "SCHEMA": "TRACE_SCHEMA",
        "TIMEOUT_SECONDS": "TRACE_SECONDS",
        "saying_where": "explain_if_migrated",
        "there": "location_hint",
    },
    "esnode.sdk._log": {
        "SaidSoFar": "VerifiedLog",
        "read_said": "verify_log",
    },
    "esnode.telemetry.collectors.app_dialects": {
        "Sample": "ScrapedSample",
    },
    "esnode.telemetry.collectors.cgroups": {
        "WorkCollector": "CgroupCollector",
    },
    "esnode.telemetry.collectors.clock": {
        "Discipline": "ClockDiscipline",
        "ask_kernel": "read_adjtimex",
        "is_deadly": "is_adjtimex_fatal",
    },
    "esnode.telemetry.collectors.gpu": {
        "Selection": "GpuSelection",
    },
    "esnode.telemetry.collectors.process_owners": {
        "keeper_of": "parse_process_owner",
        "read_keeper": "read_process_owner",
    },
    "esnode.telemetry.collectors.sockets": {
        "parse_tracking": "parse_conntrack",
        "read_tracking": "read_conntrack",
    },
    "esnode.telemetry.collectors.textfile": {
        "Mark": "FileFingerprint",
    },
    "esnode.telemetry.derive.allocations": {
        "KEEP_SECONDS": "RETENTION_SECONDS",
        "fold_gpu_jobs": "derive_gpu_jobs",
    },
    "esnode.telemetry.derive.app": {
        "AppFold": "AppDeriver",
    },
    "esnode.telemetry.derive.clock": {
        "ClockFold": "ClockDeriver",
    },
    "esnode.telemetry.derive.counters": {
        "held": "suppress_small_decrease",
    },
    "esnode.telemetry.derive.gpu": {
        "GpuFold": "GpuDeriver",
    },
    "esnode.telemetry.derive.gpu_detail": {
        "DetailMemory": "GpuDetailDeriver",
    },
    "esnode.telemetry.derive.host": {
        "HostFold": "HostDeriver",
    },
    "esnode.telemetry.derive.power": {
        "PowerFold": "PowerDeriver",
    },
    "esnode.telemetry.derive.work": {
        "KEEP_FACTOR": "HYSTERESIS_FACTOR",
        "WorkFold": "CgroupDeriver",
    },
    "esnode.telemetry.event_watch.flight_files": {
        "keep_flight": "save_recording",
        "read_flight": "load_recording",
    },
    "esnode.telemetry.event_watch.kernel_log": {
        "Batch": "KernelLogBatch",
        "Position": "KernelLogPosition",
    },
    "esnode.telemetry.event_watch.sources": {
        "FILE_LOOK_SECONDS": "FILE_POLL_SECONDS",
        "Progress": "SourceHealth",
        "Source": "EventSource",
        "Take": "FindingsHandler",
    },
    "esnode.telemetry.event_watch.state_store": {
        "BadMemory": "InvalidEventState",
        "LaterMemory": "NewerEventState",
        "Memory": "StoredEventState",
        "T": "esnode.runtime.decoding:T",
        "keep_memory": "save_event_state",
        "read_memory": "load_event_state",
    },
    "esnode.telemetry.event_watch.watch": {
        "KEEP_PAUSE_SECONDS": "PERSIST_PAUSE_SECONDS",
        "KEEP_SECONDS": "PERSIST_INTERVAL_SECONDS",
        "WatchMeans": "EventWatchDependencies",
    },
    "esnode.telemetry.events.counters": {
        "Count": "EventCount",
        "Tally": "EventCounters",
    },
    "esnode.telemetry.events.deduplication": {
        "Matcher": "EventDeduplicator",
    },
    "esnode.telemetry.events.flight_recorder": {
        "Flight": "FlightRecording",
    },
    "esnode.telemetry.events.kinds": {
        "Told": "EventSignature",
    },
    "esnode.telemetry.events.remedies": {
        "LASTING": "FAULT_REMEDIES",
        "LINES": "REMEDY_TEXT",
        "Meaning": "EventExplanation",
    },
    "esnode.telemetry.events.reports": {
        "Naming": "GpuAddressMapping",
        "Report": "EventReport",
    },
    "esnode.telemetry.events.state": {
        "Event": "HardwareEvent",
        "EventBook": "EventTracker",
        "KEPT_EVENTS": "RETAINED_EVENTS",
        "Kept": "EventTrackerState",
        "TROUBLES_MAX": "FAULTS_MAX",
        "Trouble": "GpuFaultRecord",
    },
    "esnode.telemetry.pipeline": {
        "Agent": "TelemetryPipeline",
        "AgentSettings": "PipelineSettings",
        "Change": "TelemetryChange",
        "Tick": "PipelineResult",
    },
    "esnode.telemetry.scheduler": {
        "Collection": "CollectorScheduler",
        "LOOK_AGAIN_SECONDS": "DISCOVERY_POLL_SECONDS",
        "Plan": "CollectionPlan",
        "Planned": "ScheduledCollector",
        "TOGETHER_SECONDS": "COALESCE_SECONDS",
    },
    "esnode.telemetry.worker": {
        "Crew": "WorkerPool",
        "InlineCrew": "InlineWorkerPool",
        "PATIENCE_SECONDS": "HANDOFF_SECONDS",
        "Terms": "PollTiming",
    },
    "esnode.workloads._process.adapters": {
        "Given": "JobAllocation",
        "Seen": "AttemptStatus",
    },
    "esnode.workloads._placement.decisions": {
        "Chosen": "ScheduledStart",
        "Decided": "SchedulingResult",
        "Leave": "JobActionPermit",
        "Making": "PreemptionTarget",
        "Placer": "JobScheduler",
        "RoomMaking": "PreemptionRequest",
        "RoomRules": "PreemptionGuardrails",
    },
    "esnode.workloads.dependencies": {
        "WorkMeans": "WorkloadDependencies",
        "nothing_to_lay_out": "skip_restore",
    },
    "esnode.workloads._inventory.external": {
        "OLD_LOOKS": "STALE_POLLS",
        "OURS": "esnode.workloads._inventory.workloads:OWN",
        "OtherWork": "ExternalWorkload",
        "Others": "ExternalWorkloads",
    },
    "esnode.workloads._inventory.workloads": {
        "scheduled_workloads": "esnode.schedulers.status:scheduled_workloads",
    },
    "esnode.workloads._model.job": {
        "Contradicted": "InvalidJobTransition",
    },
    "esnode.workloads._process.launch": {
        "DAMAGE": "PARSE_ERRORS",
        "Process": "ProcessIdentity",
        "State": "SupervisorState",
        "was_told": "was_launched",
    },
    "esnode.workloads._placement.learned_curves": {
        "BUSY_RATIO": "esnode.power.capacity.uncapped_draw:BUSY_RATIO",
        "SMOOTHING_RATIO": "esnode.power.capacity.uncapped_draw:SMOOTHING_RATIO",
        "uncapped_draw_ratio": "esnode.power.capacity.uncapped_draw:uncapped_draw_ratio",
    },
    "esnode.workloads._process.leftovers": {
        "LOOK_SECONDS": "POLL_SECONDS",
        "Remains": "LeftoverProcesses",
        "Runs": "JobEpochs",
    },
    "esnode.workloads._process.local": {
        "LOOK_SECONDS": "POLL_SECONDS",
    },
    "esnode.workloads._placement.local_scheduler": {
        "LocalPlacer": "LocalScheduler",
    },
    "esnode.workloads._placement.machine": {
        "PowerRoom": "PowerHeadroom",
        "need_of": "resource_request_of",
    },
    "esnode.workloads.manager": {
        "Workloads": "WorkloadManager",
    },
    "esnode.workloads._inventory.metering": {
        "Counted": "UsageAccumulator",
        "Served": "ServedModels",
        "Use": "JobUsage",
    },
    "esnode.workloads._model.outcome": {
        "AGAIN_SECONDS": "START_RETRY_SECONDS",
        "End": "AttemptEnd",
        "again_in_seconds": "retry_in_seconds",
        "fold_end": "attempt_end_record",
        "may_go_on": "may_restart_after_interruption",
    },
    "esnode.workloads._process.output": {
        "Output": "LogChunk",
        "TURNS_MAX": "ROTATIONS_MAX",
    },
    "esnode.workloads._placement.preemption": {
        "room_of": "preemption_request_of",
        "with_yields": "with_preemptible_gpus",
    },
    "esnode.workloads._process.process_checks": {
        "why_untouchable": "why_protected",
    },
    "esnode.workloads._process.processes": {
        "Looked": "ProcessScan",
        "Named": "TaggedProcess",
        "find_named": "find_tagged",
        "look_for_named": "scan_tagged",
    },
    "esnode.workloads._process.protected_processes": {
        "Described": "ProcessAttributes",
        "forbidden_line": "protection_reason",
    },
    "esnode.workloads._model.records": {
        "Forgotten": "JobExpired",
        "Handed": "HandedOver",
        "Kept": "JobSnapshot",
        "Overtaken": "ReclaimedByPeer",
        "Purpose": "StopPurpose",
        "StopAsked": "StopRequested",
    },
    "esnode.workloads._model.retention": {
        "LOOK_SECONDS": "POLL_SECONDS",
        "Seen": "RetentionClock",
        "forget_for_ever": "run_retention",
        "old_ends": "expiry_records",
    },
    "esnode.workloads._process.runner": {
        "FOR_GOOD": "TERMINAL_PURPOSES",
        "LOOK_AGE_RATIO": "POLL_AGE_RATIO",
        "LOOK_OFTEN_SECONDS": "FAST_POLL_SECONDS",
        "LOOK_SECONDS": "POLL_SECONDS",
        "SAVED_LOOK_SECONDS": "SAVE_POLL_SECONDS",
        "TendMeans": "RunnerDependencies",
        "Tender": "JobRunner",
    },
    "esnode.workloads.scheduler.filters": {
        "set_aside": "reserve_free_resources",
        "settle": "apply_allocation",
    },
    "esnode.workloads.scheduler.machine": {
        "GpuPlace": "GpuCapacity",
        "MachinePlace": "NodeCapacity",
        "PowerPlace": "PowerCapacity",
        "Running": "RunningJob",
        "squeeze": "throttle_jobs",
    },
    "esnode.workloads.scheduler.patience": {
        "Pace": "NodeSpeed",
        "best_pace": "best_speed",
    },
    "esnode.workloads.scheduler.preemption": {
        "HOPELESS": "UNRESOLVABLE_FILTERS",
        "History": "PreemptionHistory",
        "Plan": "PreemptionPlan",
        "Policy": "PreemptionPolicy",
        "may_make_room": "can_be_preempted",
    },
    "esnode.workloads.scheduler.preemption_levels": {
        "Step": "PreemptionLevel",
    },
    "esnode.workloads.scheduler.queueing": {
        "may_pass": "may_backfill",
        "sets_aside": "may_reserve",
    },
    "esnode.workloads.scheduler.request": {
        "Need": "ResourceRequest",
    },
    "esnode.workloads.scheduler.reservations": {
        "Room": "NodeReservations",
        "Rooms": "ReservationTable",
    },
    "esnode.workloads._process.simulated": {
        "LoadDoor": "SimulatedLoadTarget",
    },
    "esnode.workloads._model.state": {
        "Book": "JobTable",
        "kept_spec": "encode_stored_spec",
        "read_kept_spec": "decode_stored_spec",
    },
    "esnode.workloads.stopping": {
        "StopOrder": "StopRequest",
    },
    "esnode.workloads.supervisor.loop": {
        "Keeper": "JobSupervisor",
    },
    "esnode.workloads.supervisor.output": {
        "Output": "RotatingLog",
    },
    "esnode.workloads.supervisor.processes": {
        "BECOMING_ATTEMPTS": "EXEC_ATTEMPTS",
        "BECOMING_SECONDS": "EXEC_RETRY_SECONDS",
        "Environments": "EnvironmentReader",
        "Found": "ProcessSet",
        "named": "tagged_processes",
    },
    "esnode.workloads.supervisor.spawn": {
        "TOLD_BYTES_MAX": "ERROR_BYTES_MAX",
        "become_job": "exec_job",
    },
    "esnode.workloads._placement.topology": {
        "Groups": "TopologyGroups",
    },
    "esnode.workloads._inventory.usage_store": {
        "keep_use": "persist_usage",
        "read_use": "load_usage",
    },
}

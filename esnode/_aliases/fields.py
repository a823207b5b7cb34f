"""Per module and dataclass: released fields, and the names that the source declares."""

FIELDS: dict[str, dict[str, dict[str, str]]] = {
    "esnode.api.endpoints": {
        "Endpoints": {
            "acting": "executor",
            "board": "snapshots",
            "moves": "migration",
            "peering": "cluster_service",
        },
    },
    "esnode.cli.cluster.screen": {
        "StatusOptions": {"look": "style"},
    },
    "esnode.cli.demo.budget_checker": {
        "BudgetCheckResult": {"over": "violation_count", "overs": "violations"},
        "GpuLimitHistory": {"board": "spec"},
    },
    "esnode.control.capabilities": {
        "HostCapability": {"why_not": "reason"},
    },
    "esnode.control.claimed_limits": {
        "ClaimedLimit": {"before_watts": "original_watts"},
    },
    "esnode.control.conditions": {
        "ConditionMonitor": {"neighbours": "peers"},
    },
    "esnode.control.cooling.policy": {
        "ThermalDecision": {
            "away_line": "exclusion_reason",
            "is_taking_work": "accepts_jobs",
            "lines": "details",
            "look": "sample",
            "must_leave": "must_evict",
            "word": "state_name",
        },
        "ThermalSettings": {"insistence_seconds": "confirm_seconds", "look_count": "sample_count"},
    },
    "esnode.control.cooling.proposals": {
        "HotJob": {"why_it_stays": "unstoppable_reason"},
    },
    "esnode.control.cooling.state_store": {
        "SavedThermalState": {"befores": "original_limits", "kept": "gpus"},
    },
    "esnode.control.guardrails.rules": {
        "GuardrailState": {"conditions": "rule_states", "spent": "action_times"},
    },
    "esnode.display.table": {
        "Table": {"left_out": "hidden_columns"},
    },
    "esnode.drivers.release": {
        "GpuReleaseStatus": {"trouble": "error"},
    },
    "esnode.federation.member_versions": {
        "MemberVersion": {"is_here": "is_live"},
    },
    "esnode.federation.peers": {
        "PeerNode": {"is_fine": "is_healthy", "is_here": "is_live"},
    },
    "esnode.federation.status": {
        "ClusterSnapshot": {"told": "reported", "troubles": "faults"},
        "RemoteView": {"sees": "status_counts"},
    },
    "esnode.federation.status_rows": {
        "NodeRow": {"heard_age_seconds": "contact_age_seconds"},
    },
    "esnode.metrics.model": {
        "JobStats": {"has_trouble": "has_error"},
        "MeterStats": {"currency": "domain_id"},
        "RackPowerStats": {"has_disk_trouble": "has_disk_error"},
    },
    "esnode._cluster_jobs.evacuation.blocked": {
        "BlockedJobs": {"neighbours": "peers"},
    },
    "esnode._cluster_jobs.queue.cluster_scheduler": {
        "ClusterScheduler": {
            "mover": "outbound",
            "neighbours": "peers",
            "placer": "local_scheduler",
        },
    },
    "esnode._cluster_jobs.evacuation.evacuation": {
        "Evacuator": {"mover": "outbound", "seeker": "scheduler"},
    },
    "esnode._cluster_jobs.queries.forwarding": {
        "ForwardedRequests": {"judge": "admission", "neighbours": "peers"},
    },
    "esnode._cluster_jobs.queries.listing": {
        "JobLister": {"neighbours": "peers"},
        "NodeJobs": {"trouble": "error"},
    },
    "esnode._cluster_jobs.queries.tracing": {
        "Trace": {"trouble": "error"},
    },
    "esnode._cluster_jobs.recovery.reclaim": {
        "OwnershipMonitor": {"neighbours": "peers", "tell": "notify"},
    },
    "esnode.migration._transfer.admission": {
        "JobAdmission": {"placer": "scheduler"},
    },
    "esnode.migration._transfer.checkpoint_receiver": {
        "CheckpointReceiver": {"neighbours": "peers"},
    },
    "esnode.migration._transfer.inbound": {
        "InboundMigrations": {
            "judge": "admission",
            "neighbours": "peers",
            "placer": "scheduler",
            "tell": "notify",
        },
    },
    "esnode.migration._transfer.outbound": {
        "MigrationDependencies": {"neighbours": "peers", "tell": "notify"},
        "OutboundMigration": {
            "is_told": "is_reported",
            "last_trouble": "last_error",
            "means": "deps",
        },
    },
    "esnode.migration._transfer.outbound_manager": {
        "OutboundManager": {"neighbours": "peers", "tell": "notify", "trips": "migrations"},
    },
    "esnode.migration._transfer.replacement": {
        "Replacer": {"neighbours": "peers", "tell": "notify"},
    },
    "esnode.migration.checkpoints.server": {
        "CheckpointOffer": {"taker_id": "destination_id"},
    },
    "esnode._cluster_jobs.service": {
        "MigrationService": {
            "answering": "inbound",
            "luggage": "receiver",
            "mover": "outbound",
            "neighbours": "peers",
            "seeker": "scheduler",
            "standing": "ownership",
        },
    },
    "esnode.power.admin.budgets": {
        "BudgetPlan": {"decree": "command"},
    },
    "esnode.power.admin.genesis": {
        "GenesisPlan": {"founded": "genesis"},
    },
    "esnode.power.admin.genesis_file": {
        "RackSpec": {"currency": "domain_id"},
    },
    "esnode.power.admin.inventory": {
        "InventoryDomain": {"currency": "domain_id"},
        "InventoryNode": {"heard_seconds": "last_contact_seconds", "is_asked": "is_queried"},
    },
    "esnode.power.admin.memberships": {
        "RetirePlan": {"decree": "command", "gone": "retired"},
    },
    "esnode.power.admin.proposal": {
        "RackProposal": {"wish": "spec"},
    },
    "esnode.power.dependencies": {
        "PowerDependencies": {
            "heard": "rack_state",
            "is_let_go": "is_released",
            "logs": "ledger_store",
            "tell": "notify",
            "terms": "settings",
            "wishes": "demand_estimator",
        },
    },
    "esnode.power.plan.external_writers": {
        "ExternallyLowered": {"ours_watts": "written_watts"},
        "LimitContested": {"ours_watts": "written_watts"},
        "LimitReset": {"ours_watts": "written_watts"},
    },
    "esnode.power.rack.ledger_store": {
        "LoadedLedgers": {"books": "ledgers"},
    },
    "esnode.power.report.status": {
        "PowerStatus": {
            "charters": "domain_configs",
            "has_disk_trouble": "has_disk_error",
            "mates": "peer_reports",
        },
    },
    "esnode.readings.gpu": {
        "GpuProcess": {"keeper": "owner"},
    },
    "esnode.readings.sample": {
        "Reading": {"troubles": "faults"},
    },
    "esnode.readings.snapshot": {
        "Snapshot": {"troubles": "faults"},
    },
    "esnode.sdk._base.context": {
        "PowerContext": {"charters": "domain_configs", "currencies": "domains", "said": "log"},
    },
    "esnode.sdk._work.job_search": {
        "JobNode": {"door": "endpoint"},
    },
    "esnode.telemetry.event_watch.state_store": {
        "StoredEventState": {"book": "state"},
    },
    "esnode.telemetry.event_watch.watch": {
        "EventWatchDependencies": {"tell": "notify"},
    },
    "esnode.telemetry.events.state": {
        "EventTrackerState": {"troubles": "faults"},
    },
    "esnode.workloads._inventory.external": {
        "ExternalWorkload": {"keeper": "owner"},
    },
    "esnode.workloads._placement.decisions": {
        "JobActionPermit": {"why_not": "refusal"},
        "PreemptionRequest": {"makings": "victims"},
        "SchedulingResult": {"rooms": "preemptions"},
    },
    "esnode.workloads._process.adapters": {
        "AttemptStatus": {"trouble": "error"},
    },
    "esnode.workloads._process.launch": {
        "SupervisorState": {"trouble": "error"},
    },
    "esnode.workloads.dependencies": {
        "WorkloadDependencies": {"placer": "scheduler", "tell": "notify"},
    },
    "esnode.workloads.document": {
        "JobView": {"trouble": "error"},
    },
}

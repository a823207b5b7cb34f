"""Per module and class: released methods and attributes, and their names today."""

MEMBERS: dict[str, dict[str, dict[str, str]]] = {
    "esnode.cli.cluster.admission": {
        "OperatorSession": {"door": "endpoint", "folder": "keys", "say": "submit"},
    },
    "esnode.cli.demo.budget_checker": {
        "BudgetChecker": {"look": "poll"},
    },
    "esnode.cli.demo.cluster": {
        "DemoNode": {"door": "endpoint", "last_words": "last_log_line"},
    },
    "esnode.cli.demo.power": {
        "DemoRacks": {"found": "create_budgets", "look": "states"},
    },
    "esnode.control.capabilities": {
        "CapabilityProber": {"look": "probe"},
    },
    "esnode.control.claimed_limits": {
        "ClaimedLimits": {
            "befores": "original_watts",
            "follow": "update_target",
            "hold": "claim",
            "holds": "claims",
            "look": "poll",
            "why_none": "node_error",
            "why_not": "gpu_error",
        },
    },
    "esnode.control.conditions": {
        "ConditionMonitor": {"look": "poll"},
    },
    "esnode.control.cooling.controller": {
        "CoolingController": {"next_look": "next_poll", "trouble": "error"},
    },
    "esnode.control.cooling.limits": {
        "ThermalLimits": {"dress": "with_applied_limits"},
    },
    "esnode.control.cooling.monitor": {
        "ThermalMonitor": {
            "begin": "restore",
            "cares": "decisions",
            "keep": "saved_states",
            "refusals": "excluded_gpus",
            "settle": "record_applied_limit",
        },
    },
    "esnode.control.cooling.policy": {
        "ThermalPolicy": {
            "begin": "restore",
            "distrust": "record_state_loss",
            "keep": "saved_states",
            "settle": "record_applied_limit",
            "take": "update",
        },
    },
    "esnode.control.cooling.proposals": {
        "HotJob": {"shown": "label"},
    },
    "esnode.control.executor": {
        "ActionExecutor": {
            "done": "record_result",
            "end": "end_lease",
            "judge": "authorize",
            "lend": "start_lease",
            "look": "reload_pauses",
            "more": "status_sections",
            "note": "audit_event",
            "renew": "renew_lease",
            "rules": "guardrails",
            "rules_line": "why_cannot_act",
            "trouble": "error",
        },
    },
    "esnode.control.guardrails.leases": {
        "Lease": {"line": "description", "line_after": "revert_description"},
        "Leases": {"put_back": "remove", "take": "add"},
    },
    "esnode.control.guardrails.rules": {
        "Guardrails": {
            "done": "record_result",
            "judge": "evaluate",
            "memory": "state",
            "standing": "recent_verdicts",
            "unsettle": "restart_settling",
        },
    },
    "esnode.control.priority_throttling": {
        "PriorityThrottler": {"look": "reconcile"},
    },
    "esnode.daemon.node": {
        "Node": {
            "acting": "executor",
            "heat": "thermal_monitor",
            "moves": "migration",
            "own_acts": "local_controllers",
            "peering": "cluster_service",
        },
    },
    "esnode.drivers.access": {
        "GpuAccess": {"let_go": "block", "take_up": "allow"},
    },
    "esnode.drivers.drm.fields": {
        "SysfsFieldReader": {"leave_out": "mark_absent"},
    },
    "esnode.drivers.nvml.fields": {
        "NvmlFieldReader": {"leave_out": "mark_absent"},
    },
    "esnode.drivers.release": {
        "GpuReleaseManager": {"let_go": "release", "recall": "restore", "take_up": "end_release"},
    },
    "esnode.federation.events": {
        "ClusterEvents": {"hear": "record_effect"},
    },
    "esnode.federation.service": {
        "ClusterService": {
            "hear_operator": "submit_operator_record",
            "more_answers": "rpc_handlers",
            "renewing": "renewer",
            "trouble": "error",
        },
    },
    "esnode._cluster_jobs.queue.cluster_scheduler": {
        "ClusterScheduler": {"look": "rank_nodes"},
    },
    "esnode._cluster_jobs.queries.listing": {
        "JobLister": {"look": "list_jobs"},
    },
    "esnode.migration._transfer.admission": {
        "JobAdmission": {
            "look_for_files": "check_files",
            "look_for_room": "check_disk_space",
            "look_up": "resolve_user",
        },
    },
    "esnode.migration._transfer.outbound_manager": {
        "OutboundManager": {"why_not": "refusal_reason"},
    },
    "esnode.migration._transfer.replicas": {
        "ReplacementJobs": {"why_not": "refusal_reason"},
    },
    "esnode._cluster_jobs.service": {
        "MigrationService": {
            "hear": "handle_job_event",
            "look": "rank_nodes",
            "trips": "migrations",
        },
    },
    "esnode.power.admin.inventory": {
        "InventoryNode": {"is_heard": "is_reporting"},
    },
    "esnode.power.controller": {
        "PowerController": {
            "begin": "attach_host",
            "dress": "with_power_state",
            "end": "detach_host",
            "governed": "governor",
            "hear": "handle_effect",
            "host_trouble": "host_error",
            "means": "deps",
            "trouble": "error",
        },
    },
    "esnode.power.enforce.cap_writer": {
        "CapWriter": {
            "arrange": "rebalance",
            "look": "poll",
            "standing": "ongoing_problems",
            "trouble": "error",
        },
    },
    "esnode.power.governor": {
        "PowerGovernor": {
            "end_life": "request_restart",
            "hear_message": "handle_message",
            "hear_operators": "handle_operator_log_change",
            "hear_set_back": "handle_newer_incarnation",
        },
    },
    "esnode.power.measure.compliance": {
        "ComplianceMonitor": {
            "averaged": "record_driver_mean",
            "drew": "record_draws",
            "limited": "record_limit",
            "told": "alarms",
        },
    },
    "esnode.power.measure.device_draws": {
        "DrawTracker": {
            "forecast_revision": "demand_revision",
            "has_news": "has_changed",
            "loaded": "record_loads",
            "lockstep": "gang_balance",
            "obedience": "compliance",
            "seen": "record_poll",
            "told": "snapshot_loads",
            "told_watts": "total_watts",
        },
    },
    "esnode.power.measure.settling": {
        "SettleTimeTracker": {
            "drew": "record_draws",
            "limited": "record_limit",
            "seen": "observed",
        },
    },
    "esnode.power.measure.uncapped_bound": {
        "UncappedLoadBound": {"figure_watts": "nominal_watts", "is_said": "is_configured"},
    },
    "esnode.power.plan._device_states": {
        "DeviceStates": {
            "answered": "record_outcomes",
            "asked": "record_request",
            "foreign": "external_writers",
            "found": "record_discovery",
            "loaded": "record_loads",
            "may_show": "upper_bound_watts",
            "saw_gpus": "record_gpus",
            "saw_unknown_limits": "record_unknown_limits",
            "seen": "record_poll",
        },
    },
    "esnode.power.plan.external_writers": {
        "ExternalWriters": {
            "asked": "record_request",
            "is_given_up": "is_contested",
            "is_to_lower": "is_reduction_due",
            "judge": "detect",
            "ours_watts": "written_watts",
            "refused": "record_refusal",
            "wrote": "record_write",
        },
    },
    "esnode.power.plan.node_demand": {
        "NodeDemandEstimator": {
            "promised_watts": "reserved_watts",
            "take": "record_snapshot",
            "wants": "demand",
        },
    },
    "esnode.power.plan.originals": {
        "OriginalLimits": {"asked": "record_request", "seen": "record_poll"},
    },
    "esnode.power.plan.rejected_raises": {
        "RejectedRaises": {
            "is_resting": "is_backing_off",
            "is_to_try": "is_probe_due",
            "refused": "record_rejection",
            "took": "record_acceptance",
        },
    },
    "esnode.power.rack.ledger_store": {
        "LedgerStore": {
            "begin": "load",
            "holds_any": "may_hold_shares",
            "keep": "enqueue",
            "trouble": "error",
        },
    },
    "esnode.power.rack.rack_state": {
        "RackStateCache": {
            "charters": "domain_configs",
            "forget": "clear",
            "hear_own": "record_local_state",
            "hear_row": "handle_report",
            "hear_states": "record_peer_states",
            "mates": "peer_reports",
            "read_charters": "read_domain_configs",
        },
    },
    "esnode.readings.gpu": {
        "GpuInventory": {"told_by": "inventory_of"},
        "ProcessOwner": {"line": "display_name"},
    },
    "esnode.readings.limits": {
        "EnforcedLimit": {"shows_watts": "reported_watts"},
    },
    "esnode.readings.thermal_severity": {
        "ThermalSample": {"warmths": "temperatures"},
        "ThermalThresholds": {"set_celsius": "threshold_celsius"},
    },
    "esnode.telemetry.derive.app": {
        "AppDeriver": {"fold": "derive"},
    },
    "esnode.telemetry.derive.clock": {
        "ClockDeriver": {"fold": "derive"},
    },
    "esnode.telemetry.derive.counters": {
        "Integral": {"fold": "add"},
        "SpanTracker": {"fold": "update"},
        "WrappingEnergy": {"fold": "add"},
    },
    "esnode.telemetry.derive.gpu": {
        "GpuDeriver": {"fold": "derive"},
    },
    "esnode.telemetry.derive.gpu_detail": {
        "GpuDetailDeriver": {"fold": "derive"},
    },
    "esnode.telemetry.derive.host": {
        "HostDeriver": {"fold_cpu": "derive_cpu", "fold_rates": "derive_rates"},
    },
    "esnode.telemetry.derive.power": {
        "PowerDeriver": {"fold": "derive"},
    },
    "esnode.telemetry.derive.work": {
        "CgroupDeriver": {"fold": "derive"},
    },
    "esnode.telemetry.event_watch.sources": {
        "SourceHealth": {"bad": "mark_failed", "good": "mark_healthy"},
    },
    "esnode.telemetry.event_watch.watch": {
        "EventWatch": {"dress": "with_events", "trouble": "error"},
    },
    "esnode.telemetry.events.deduplication": {
        "EventDeduplicator": {"begin": "restore", "kept": "persistable"},
    },
    "esnode.telemetry.events.state": {
        "EventTracker": {
            "keep": "persistable_state",
            "name": "map_address",
            "settle": "clear_fault",
            "settle_all": "clear_faults",
            "take": "apply",
            "troubles": "faults",
        },
    },
    "esnode.telemetry.registry": {
        "Hardware": {"another_driver": "new_driver_session"},
    },
    "esnode.telemetry.scheduler": {
        "ScheduledCollector": {"terms": "timing"},
    },
    "esnode.telemetry.worker": {
        "Call": {"begun_at_seconds": "started_at_seconds"},
    },
    "esnode.workloads._model.journal": {
        "JobJournal": {"book": "table"},
    },
    "esnode.workloads._model.state": {
        "JobTable": {"sum_up": "snapshot_records"},
    },
    "esnode.workloads._placement.decisions": {
        "PreemptionRequest": {"told": "pending_reason"},
    },
    "esnode.workloads._process.runner": {
        "JobRunner": {"end_unkept": "stop_without_record", "trouble": "error"},
    },
    "esnode.workloads.manager": {
        "WorkloadManager": {
            "begun": "started",
            "book": "job_table",
            "means": "deps",
            "tenders": "runners",
            "trouble": "error",
            "turns": "event_counts",
        },
    },
    "esnode.workloads.scheduler.reservations": {
        "NodeReservations": {"yielding": "being_preempted"},
    },
    "esnode.workloads.supervisor.loop": {
        "JobSupervisor": {
            "ask_all": "send_stop_signal",
            "asked": "stop_reason",
            "begun": "started",
            "everyone": "find_processes",
            "hear": "handle_signal",
            "keep": "persist",
            "keep_at": "persist_at",
            "keep_time": "run_due_timers",
            "near": "find_by_cgroup_and_ancestry",
            "nobody_left": "finish_if_no_process_remains",
            "over": "record_end",
            "strangers": "find_by_environment",
            "told": "exec_error_fd",
        },
    },
    "esnode.workloads.supervisor.output": {
        "RotatingLog": {"trouble": "error"},
    },
}

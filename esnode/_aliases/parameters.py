"""Per module and function: released parameters, and their names today."""

PARAMETERS: dict[str, dict[str, dict[str, str]]] = {
    "esnode._aliases._retired.status": {
        "describe_log": {"peering": "cluster_service"},
        "fetch_log": {"door": "endpoint"},
    },
    "esnode.api.auth": {
        "AuthMiddleware.__init__": {"door": "policy"},
    },
    "esnode.api.cluster": {
        "add_cluster_routes": {"peering": "cluster_service"},
    },
    "esnode.api.control": {
        "make_control_app": {"peering": "cluster_service"},
    },
    "esnode.api.endpoints": {
        "url_of": {"one": "listener"},
    },
    "esnode.api.forwarding": {
        "add_forwarding_routes": {"moves": "migration_service"},
        "serve_peers": {"moves": "migration_service", "peering": "cluster_service"},
    },
    "esnode.api.gpus": {
        "add_gpu_controls": {"releasing": "release_manager"},
    },
    "esnode.api.guardrails": {
        "add_guardrail_controls": {"acting": "executor"},
        "add_guardrail_views": {"acting": "executor"},
    },
    "esnode.api.metrics": {
        "answer_metrics": {"board": "snapshots"},
        "with_metrics": {"board": "snapshots"},
    },
    "esnode.api.migrations": {
        "add_migration_controls": {"moves": "migration_service"},
        "add_migration_views": {"moves": "migration_service"},
    },
    "esnode.api.node": {
        "add_status_routes": {"board": "snapshots"},
        "make_app": {"board": "snapshots", "door": "policy", "peering": "cluster_service"},
        "stale_sources": {"posted": "cached"},
        "stream": {"board": "snapshots"},
    },
    "esnode.api.power": {
        "add_power_routes": {"powering": "controller"},
    },
    "esnode.api.publisher": {
        "SnapshotPublisher.__init__": {"board": "snapshots"},
    },
    "esnode.api.request_body": {
        "base64_field": {"order": "body"},
        "optional_string": {"order": "body"},
        "required_string": {"order": "body"},
    },
    "esnode.api.snapshot_cache": {
        "SnapshotCache.event_id": {"posted": "cached"},
        "SnapshotCache.post": {"posted": "cached"},
    },
    "esnode.api.status.gpu_detail": {
        "absences_of": {"told": "detail"},
        "describe_detail": {"told": "detail"},
    },
    "esnode.cli.cluster.admission": {
        "OperatorSession.__init__": {"door": "endpoint", "folder": "keys"},
    },
    "esnode.cli.cluster.drain_plan": {
        "preview_drain": {"door": "endpoint"},
    },
    "esnode.cli.cluster.enrolment": {
        "request_join": {"door": "endpoint"},
        "request_rejoin": {"door": "endpoint"},
    },
    "esnode.cli.cluster.screen": {
        "render": {"wish": "options"},
        "selected_rows": {"wish": "options"},
        "summary": {"look": "style"},
        "table_of": {"wish": "options"},
        "views": {"look": "style"},
        "warnings": {"look": "style"},
    },
    "esnode.cli.demo.cluster": {
        "DemoCluster.begin": {"tell": "show_progress"},
        "running_demo": {"tell": "show_progress"},
        "wait_for": {"complaint": "failure", "look": "poll"},
    },
    "esnode.cli.demo.power": {
        "DemoRacks.create_budgets": {"tell": "show_progress"},
    },
    "esnode.cli.demo.screen": {
        "show_cluster": {"wish": "options"},
    },
    "esnode.cli.job.client": {
        "fetch_job": {"door": "endpoint"},
        "fetch_jobs": {"door": "endpoint"},
        "find_job": {"door": "endpoint", "word": "text"},
    },
    "esnode.cli.job.cluster_jobs": {
        "job_table": {"found": "listed_jobs"},
    },
    "esnode.cli.job.placement_table": {
        "term_value": {"one": "term"},
    },
    "esnode.cli.power.client": {
        "PowerContext.known_of": {"currency": "domain_id"},
        "read_power": {"door": "endpoint"},
        "sign": {"decree": "command", "look": "context", "speaks": "session"},
    },
    "esnode.cli.power.gate": {
        "query_gate": {"door": "endpoint"},
    },
    "esnode.cli.power.meter_screen": {
        "render_meters": {"look": "style"},
    },
    "esnode.cli.power.previews": {
        "preview_join": {"decree": "command"},
    },
    "esnode.cli.power.screen": {
        "render": {"look": "style"},
        "render_other_rack": {"look": "style"},
    },
    "esnode.cli.power.wizard": {
        "prompt_rack_spec": {"look": "context"},
        "run_wizard": {"look": "context"},
    },
    "esnode.cli.shared.forwarding": {
        "endpoint_for_node": {"door": "endpoint"},
    },
    "esnode.cli.shared.slot_advice": {
        "fetch_slot_hint": {"door": "endpoint"},
    },
    "esnode.client": {
        "follow": {"door": "endpoint"},
        "request_document": {"door": "endpoint"},
    },
    "esnode.control.controllers": {
        "LocalControllers.__init__": {
            "abilities": "prober",
            "acting": "executor",
            "sharing": "throttler",
        },
    },
    "esnode.control.cooling.controller": {
        "CoolingController.__init__": {
            "acting": "executor",
            "heat": "monitor",
            "tell": "notify",
            "work": "workloads",
        },
    },
    "esnode.control.cooling.limits": {
        "ThermalLimits.with_applied_limits": {"kept": "states"},
    },
    "esnode.control.cooling.monitor": {
        "ThermalMonitor.__init__": {"rules_line": "why_cannot_act", "tell": "notify"},
        "ThermalMonitor.restore": {"kept": "states"},
    },
    "esnode.control.cooling.policy": {
        "ThermalPolicy.restore": {"kept": "states"},
        "ThermalPolicy.update": {"looks": "samples"},
    },
    "esnode.control.cooling.proposals": {
        "drain": {"care": "decision", "facts": "evidence"},
        "evidence_of": {"care": "decision"},
        "exclude_gpu": {"care": "decision", "facts": "evidence"},
        "lower_power_limit": {"care": "decision", "facts": "evidence"},
        "stop": {"care": "decision", "facts": "evidence"},
    },
    "esnode.control.cooling.state_store": {
        "save_thermal_state": {"befores": "original_limits", "kept": "states"},
    },
    "esnode.control.eviction": {
        "EvictionAuthorizer.__init__": {"acting": "executor"},
        "EvictionAuthorizer.follow": {"leave": "permit", "trip": "migration"},
    },
    "esnode.control.executor": {
        "ActionExecutor.__init__": {"tell": "notify"},
        "ActionExecutor.audit_event": {"line": "message"},
        "ActionExecutor.end_lease": {"why": "reason"},
    },
    "esnode.control.preemption": {
        "PreemptionAuthorizer.__init__": {"acting": "executor"},
        "PreemptionAuthorizer.ask": {"room": "request"},
        "PreemptionAuthorizer.follow": {"room": "request"},
        "PreemptionAuthorizer.proposal": {"book": "job_table", "room": "request"},
    },
    "esnode.control.priority_throttling": {
        "PriorityThrottler.__init__": {"acting": "executor"},
    },
    "esnode.control.status": {
        "describe_control": {"trouble": "error"},
    },
    "esnode.control.status_conditions": {
        "gpu_conditions": {"cares": "decisions"},
    },
    "esnode.daemon._assembly.control": {
        "make_executor": {"tell": "notify"},
    },
    "esnode.daemon._assembly.events": {
        "make_events": {"tell": "notify"},
    },
    "esnode.daemon._assembly.migration": {
        "make_migration_service": {"acting": "executor", "peering": "cluster", "tell": "emit"},
    },
    "esnode.daemon._assembly.power": {
        "make_power_controller": {"tell": "notify"},
    },
    "esnode.daemon._assembly.workloads": {
        "make_local_controllers": {"acting": "executor", "tell": "notify"},
        "make_workloads": {"acting": "executor", "tell": "notify"},
    },
    "esnode.display.table": {
        "lay_out": {"look": "style"},
        "with_left_out": {"look": "style"},
    },
    "esnode.drivers.device_files": {
        "find_holders": {"besides": "excluded_pid"},
    },
    "esnode.drivers.release": {
        "GpuReleaseManager.__init__": {"tell": "notify"},
        "GpuReleaseManager.held": {"trouble": "error"},
    },
    "esnode.federation.cluster_peers": {
        "ClusterPeers.__init__": {"peering": "cluster_service"},
    },
    "esnode.federation.discovery": {
        "ScrapeTargets.describe": {"known": "snapshot"},
    },
    "esnode.federation.renewal": {
        "CertificateRenewer.__init__": {"part": "membership"},
        "CertificateRenewer.answer": {"asker": "requester"},
    },
    "esnode.federation.stats": {
        "cluster_stats": {"peering": "cluster_service"},
    },
    "esnode.federation.status": {
        "disagreements": {"here": "local", "there": "remote"},
        "rack_rows": {"known": "snapshot"},
    },
    "esnode.federation.status_warnings": {
        "find_warnings": {"troubles": "faults"},
    },
    "esnode.federation.view": {
        "ClusterView.__init__": {"peering": "cluster_service"},
    },
    "esnode.metrics.gpu_detail": {
        "pcie_utilization_ratio": {"told": "detail"},
    },
    "esnode._cluster_jobs.evacuation.drain_plan": {
        "answer_peer": {"seeker": "scheduler"},
        "plan_drain": {"seeker": "scheduler"},
    },
    "esnode._cluster_jobs.queries.document": {
        "describe_reservation": {"neighbours": "peers"},
        "describe_whereabouts": {"neighbours": "peers"},
    },
    "esnode._cluster_jobs.queries.forwarding": {
        "forward": {"neighbours": "peers"},
    },
    "esnode._cluster_jobs.queries.listing_wire": {
        "encode_job_list": {"told": "jobs"},
        "merge_job_lists": {"told": "jobs_by_node"},
    },
    "esnode._cluster_jobs.queries.locating": {
        "locate": {"neighbours": "peers"},
    },
    "esnode.migration._transfer.backoff": {
        "backoff_remaining_seconds": {"vain_count": "failure_count"},
    },
    "esnode.migration._transfer.checkpoint_sender": {
        "CheckpointSender.__init__": {"luggage": "receiver"},
    },
    "esnode.migration._transfer.ownership": {
        "JournalOwnership.__init__": {"book": "job_table", "neighbours": "peers"},
        "end_record": {"giver_epoch": "source_epoch"},
    },
    "esnode.migration._transfer.replicas": {
        "is_superfluous": {"book": "job_table"},
        "original_of": {"book": "job_table"},
        "replacement_of": {"book": "job_table"},
    },
    "esnode.migration.checkpoints.requests": {
        "is_token": {"taker_id": "destination_id"},
        "make_token": {"taker_id": "destination_id"},
    },
    "esnode._cluster_jobs.service": {
        "why_closed": {"neighbours": "peers"},
    },
    "esnode.power.admin.budgets": {
        "cap_changes": {"charter": "config", "known": "domain"},
        "find_domain_config": {"charters": "configs"},
        "lowest_budget_watts": {"charter": "config"},
        "parked_slots": {"known": "domain"},
        "plan_budget": {"charter": "config", "known": "domain"},
    },
    "esnode.power.admin.genesis": {
        "check_new": {"charters": "configs", "currency": "domain_id"},
        "plan_genesis": {"charters": "configs", "wish": "spec"},
    },
    "esnode.power.admin.inventory": {
        "find_domain": {"currency": "domain_id", "known": "domains"},
    },
    "esnode.power.admin.layout_changes": {
        "check_no_pending_change": {"charter": "config"},
        "check_removable": {"charter": "config"},
        "check_room": {"charter": "config"},
        "find_slot": {"charter": "config"},
        "plan_change": {"charter": "config", "known": "domain"},
        "rack_argument": {"charter": "config"},
        "slot_name": {"charter": "config"},
        "support_problems": {"known": "domain"},
    },
    "esnode.power.admin.memberships": {
        "is_member": {"charter": "config", "known": "domain"},
        "plan_join": {"charter": "config", "known": "domain"},
        "plan_release": {"known": "domain"},
        "plan_retire": {"charter": "config", "known": "domain"},
    },
    "esnode.power.admin.node_lookup": {
        "check_rack": {"currency": "domain_id"},
        "rack_of": {"currency": "domain_id"},
    },
    "esnode.power.admin.reserved_slots": {
        "next_slot_command": {"known": "domain"},
    },
    "esnode.power.controller": {
        "PowerController.__init__": {"means": "deps"},
        "PowerController.detach_host": {"trouble": "error"},
    },
    "esnode.power.dependencies": {
        "PowerDependencies.alarm": {"line": "message"},
    },
    "esnode.power.enforce.cap_writer": {
        "CapWriter.__init__": {"tell": "notify"},
        "CapWriter.accepts_reductions": {"is_overtaken": "is_superseded", "seen": "on_poll"},
        "CapWriter.set_cap": {"seen": "on_poll"},
    },
    "esnode.power.enforce.setter.setter": {
        "entry_after": {"order": "request"},
        "entry_before": {"befores": "limits_before", "order": "request"},
    },
    "esnode.power.governor": {
        "PowerGovernor.__init__": {
            "books": "ledgers",
            "currency": "domain_id",
            "may_found": "may_create_ledger",
            "means": "deps",
        },
        "report_effect": {"means": "deps"},
    },
    "esnode.power.measure.external_meters.rack_total": {
        "RackTotalTracker.update": {"charter": "config"},
    },
    "esnode.power.measure.uncapped_bound": {
        "UncappedLoadBound.__init__": {"said_watts": "configured_watts"},
    },
    "esnode.power.rack.domain_draw": {
        "rack_reading": {"currency": "domain_id", "heard": "rack_state", "own": "own_id"},
    },
    "esnode.power.rack.ledger_store": {
        "LedgerStore.__init__": {"complain": "on_error"},
        "LedgerStore.enqueue": {"currency": "domain_id"},
        "LedgerStore.load": {
            "named": "expected",
            "own": "own_id",
            "rack_currency": "rack_domain_id",
        },
        "LedgerStore.run": {"kept": "on_persisted", "own": "own_id"},
    },
    "esnode.power.rack.meter_service": {
        "MeterService.tick": {"heard": "rack_state"},
    },
    "esnode.power.rack.rack_state": {
        "RackStateCache.handle_report": {"currency": "domain_id"},
        "RackStateCache.read_domain_configs": {"rack_currency": "rack_domain_id"},
        "RackStateCache.record_local_state": {"own": "own_id"},
        "floor_of": {"charters": "configs", "own": "own_id"},
        "nodes_of": {"charter": "config"},
    },
    "esnode.power.rack.truncation": {
        "fit_message": {"currency": "domain_id"},
    },
    "esnode.power.report.status": {
        "PowerStatus.ledger": {"currency": "domain_id"},
        "describe_cap": {"known": "status"},
        "describe_devices": {"known": "status"},
        "describe_settle": {"seen": "observed"},
        "settle_alarm": {"known": "status"},
    },
    "esnode.power.report.status_rack": {
        "describe_domain": {"currency": "domain_id", "known": "status"},
        "describe_power": {"known": "status"},
        "grade": {"charter": "config", "known": "status"},
        "grade_reason": {"graded": "enforcement"},
        "slots_of": {"charter": "config"},
        "stranded_watts": {"charter": "config", "known": "status"},
    },
    "esnode.power.report.status_remote": {
        "describe_remote_rack_power": {"charters": "configs"},
    },
    "esnode.power.site.changes": {
        "budget_of": {"one": "domain"},
    },
    "esnode.power.stats": {
        "count_power": {"powering": "controller"},
    },
    "esnode.power.view": {
        "power_status_of": {"powering": "controller"},
        "rack_power_of": {"powering": "controller"},
    },
    "esnode.readings.thermal_severity": {
        "worst_of": {"warmths": "temperatures"},
    },
    "esnode.runtime.user_directory": {
        "run_user_lookup": {"question": "lookup"},
    },
    "esnode.sdk._work.jobs": {
        "explain_if_migrated": {"door": "endpoint"},
        "fetch_trace": {"door": "endpoint"},
        "find_job": {"word": "text"},
        "location_hint": {"found": "trace"},
        "trace_line": {"found": "trace"},
    },
    "esnode.sdk._base.log": {
        "last_record": {"said": "verified"},
        "limit_records": {"folder": "credentials", "said": "verified"},
        "next_records": {"folder": "credentials", "said": "verified"},
        "post_records": {"door": "endpoint"},
    },
    "esnode.telemetry.collectors.ipmi": {
        "IpmiCollector.run_command": {"question": "arguments"},
    },
    "esnode.telemetry.collectors.network": {
        "parse_protocols": {"kept": "cache"},
    },
    "esnode.telemetry.degradation": {
        "diagnose": {"troubles": "faults"},
    },
    "esnode.telemetry.event_watch.sources": {
        "DriverSource.__init__": {"take": "on_findings"},
        "KernelLogSource.__init__": {"take": "on_findings"},
    },
    "esnode.telemetry.event_watch.state_store": {
        "save_event_state": {"memory": "stored"},
    },
    "esnode.telemetry.event_watch.watch": {
        "EventWatch.__init__": {"means": "deps"},
    },
    "esnode.telemetry.events.counters": {
        "EventCounters.__init__": {"kept": "stored"},
    },
    "esnode.telemetry.events.deduplication": {
        "EventDeduplicator.restore": {"kept": "occurrences"},
    },
    "esnode.telemetry.events.kinds": {
        "explain": {"told": "signature"},
        "recovery_action": {"told": "signature"},
    },
    "esnode.telemetry.events.state": {
        "EventTracker.__init__": {"kept": "stored"},
    },
    "esnode.telemetry.worker": {
        "Worker.begin": {"terms": "timing"},
    },
    "esnode.workloads._model.retention": {
        "expiry_records": {"book": "job_table"},
    },
    "esnode.workloads._placement.local_scheduler": {
        "LocalScheduler.keep_place": {"book": "job_table"},
        "LocalScheduler.machine": {"book": "job_table"},
        "LocalScheduler.machine_with_yields": {"book": "job_table"},
        "LocalScheduler.promise_room": {"book": "job_table"},
    },
    "esnode.workloads._placement.machine": {
        "extra_watts": {"book": "job_table"},
    },
    "esnode.workloads._placement.preemption": {
        "preemption_request_of": {"book": "job_table"},
        "why_not_preempted": {"book": "job_table"},
    },
    "esnode.workloads._process.simulated": {
        "OnSimulatedGpus.__init__": {"door": "target"},
    },
    "esnode.workloads.document": {
        "describe_jobs": {"trouble": "error"},
    },
}

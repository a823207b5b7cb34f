"""Per module and function: released parameters, and their names today."""

PARAMETERS: dict[str, dict[str, dict[str, str]]] = {
    "esnode.api.auth": {
        "AuthMiddleware.__init__": {"door": "policy"},
    },
    "esnode.api.cluster": {
        "add_cluster_routes": {"peering": "cluster_service"},
        "describe_log": {"peering": "cluster_service"},
    },
    "esnode.api.control": {
        "make_control_app": {"peering": "cluster_service"},
    },
    "esnode.api.forwarding": {
        "serve_peers": {"peering": "cluster_service"},
    },
    "esnode.api.guardrails": {
        "add_guardrail_controls": {"acting": "executor"},
        "add_guardrail_views": {"acting": "executor"},
    },
    "esnode.api.node": {
        "make_app": {"door": "policy", "peering": "cluster_service"},
    },
    "esnode.api.power": {
        "add_power_routes": {"powering": "controller"},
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
        "table_of": {"wish": "options"},
    },
    "esnode.cli.demo.cluster": {
        "DemoCluster.begin": {"tell": "show_progress"},
        "running_demo": {"tell": "show_progress"},
    },
    "esnode.cli.demo.power": {
        "DemoRacks.found": {"tell": "show_progress"},
    },
    "esnode.cli.demo.screen": {
        "show_cluster": {"wish": "options"},
    },
    "esnode.cli.job.client": {
        "fetch_job": {"door": "endpoint"},
        "fetch_jobs": {"door": "endpoint"},
        "find_job": {"door": "endpoint"},
    },
    "esnode.cli.power.client": {
        "PowerContext.known_of": {"currency": "domain_id"},
        "read_power": {"door": "endpoint"},
        "sign": {"decree": "command"},
    },
    "esnode.cli.power.gate": {
        "query_gate": {"door": "endpoint"},
    },
    "esnode.cli.power.previews": {
        "preview_join": {"decree": "command"},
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
        "LocalControllers.__init__": {"acting": "executor"},
    },
    "esnode.control.cooling.controller": {
        "CoolingController.__init__": {"acting": "executor", "tell": "notify"},
    },
    "esnode.control.cooling.monitor": {
        "ThermalMonitor.__init__": {"tell": "notify"},
    },
    "esnode.control.eviction": {
        "EvictionAuthorizer.__init__": {"acting": "executor"},
    },
    "esnode.control.executor": {
        "ActionExecutor.__init__": {"tell": "notify"},
    },
    "esnode.control.preemption": {
        "PreemptionAuthorizer.__init__": {"acting": "executor"},
        "PreemptionAuthorizer.proposal": {"book": "job_table"},
    },
    "esnode.control.priority_throttling": {
        "PriorityThrottler.__init__": {"acting": "executor"},
    },
    "esnode.control.status": {
        "describe_control": {"trouble": "error"},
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
    "esnode.federation.stats": {
        "cluster_stats": {"peering": "cluster_service"},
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
    "esnode.migration._placement.drain_plan": {
        "answer_peer": {"seeker": "scheduler"},
        "plan_drain": {"seeker": "scheduler"},
    },
    "esnode.migration._queries.document": {
        "describe_reservation": {"neighbours": "peers"},
        "describe_whereabouts": {"neighbours": "peers"},
    },
    "esnode.migration._queries.forwarding": {
        "forward": {"neighbours": "peers"},
    },
    "esnode.migration._queries.listing_wire": {
        "encode_job_list": {"told": "jobs"},
        "merge_job_lists": {"told": "jobs_by_node"},
    },
    "esnode.migration._queries.locating": {
        "locate": {"neighbours": "peers"},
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
    "esnode.migration.service": {
        "why_closed": {"neighbours": "peers"},
    },
    "esnode.power.admin.budgets": {
        "cap_changes": {"charter": "config"},
        "find_domain_config": {"charters": "configs"},
        "lowest_budget_watts": {"charter": "config"},
        "plan_budget": {"charter": "config"},
    },
    "esnode.power.admin.genesis": {
        "check_new": {"charters": "configs", "currency": "domain_id"},
        "plan_genesis": {"charters": "configs", "wish": "spec"},
    },
    "esnode.power.admin.inventory": {
        "find_domain": {"currency": "domain_id"},
    },
    "esnode.power.admin.layout_changes": {
        "check_no_pending_change": {"charter": "config"},
        "check_removable": {"charter": "config"},
        "check_room": {"charter": "config"},
        "find_slot": {"charter": "config"},
        "plan_change": {"charter": "config"},
        "rack_argument": {"charter": "config"},
        "slot_name": {"charter": "config"},
    },
    "esnode.power.admin.memberships": {
        "is_member": {"charter": "config"},
        "plan_join": {"charter": "config"},
        "plan_retire": {"charter": "config"},
    },
    "esnode.power.admin.node_lookup": {
        "check_rack": {"currency": "domain_id"},
        "rack_of": {"currency": "domain_id"},
    },
    "esnode.power.controller": {
        "PowerController.end": {"trouble": "error"},
    },
    "esnode.power.enforce.cap_writer": {
        "CapWriter.__init__": {"tell": "notify"},
    },
    "esnode.power.governor": {
        "PowerGovernor.__init__": {"books": "ledgers", "currency": "domain_id"},
    },
    "esnode.power.measure.external_meters.rack_total": {
        "RackTotalTracker.update": {"charter": "config"},
    },
    "esnode.power.rack.domain_draw": {
        "rack_reading": {"currency": "domain_id", "heard": "rack_state"},
    },
    "esnode.power.rack.ledger_store": {
        "LedgerStore.begin": {"rack_currency": "rack_domain_id"},
        "LedgerStore.keep": {"currency": "domain_id"},
    },
    "esnode.power.rack.meter_service": {
        "MeterService.tick": {"heard": "rack_state"},
    },
    "esnode.power.rack.rack_state": {
        "RackStateCache.handle_report": {"currency": "domain_id"},
        "RackStateCache.read_domain_configs": {"rack_currency": "rack_domain_id"},
        "floor_of": {"charters": "configs"},
        "nodes_of": {"charter": "config"},
    },
    "esnode.power.rack.truncation": {
        "fit_message": {"currency": "domain_id"},
    },
    "esnode.power.report.status": {
        "PowerStatus.ledger": {"currency": "domain_id"},
    },
    "esnode.power.report.status_rack": {
        "describe_domain": {"currency": "domain_id"},
        "grade": {"charter": "config"},
        "slots_of": {"charter": "config"},
        "stranded_watts": {"charter": "config"},
    },
    "esnode.power.report.status_remote": {
        "describe_remote_rack_power": {"charters": "configs"},
    },
    "esnode.power.stats": {
        "count_power": {"powering": "controller"},
    },
    "esnode.power.view": {
        "power_status_of": {"powering": "controller"},
        "rack_power_of": {"powering": "controller"},
    },
    "esnode.sdk._jobs": {
        "explain_if_migrated": {"door": "endpoint"},
        "fetch_trace": {"door": "endpoint"},
    },
    "esnode.sdk._log": {
        "fetch_log": {"door": "endpoint"},
        "post_records": {"door": "endpoint"},
    },
    "esnode.telemetry.degradation": {
        "diagnose": {"troubles": "faults"},
    },
    "esnode.telemetry.events.kinds": {
        "explain": {"told": "signature"},
        "recovery_action": {"told": "signature"},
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
    "esnode.workloads.supervisor.spawn": {
        "exec_job": {"told": "error_fd"},
    },
}

# Prometheus alerting rules. Test changes with: promtool test rules alerts.test.yaml
# Every node reports its rack, so rack alerts are aggregated by power domain (`currency`) and cluster.
groups:
  - name: esnode-power
    rules:
      # Agents before 0.8.0 export only the meter and the nodes' sum.
      - alert: EsnodeRackOverBudget
        expr: |
          max by (cluster_id, currency) (
            (
              (esnode_rack_power_total_draw_watts or esnode_rack_power_metered_watts or esnode_rack_power_draw_watts)
              - esnode_rack_power_budget_watts
            )
            * on (job, instance) group_left (cluster_id) esnode_cluster_info
          ) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.currency }} draws {{ $value }} W more than its budget."
          runbook: Run `esnode power status` in the rack. If the budget is enforced, drain or power off the node that draws more than its cap. In shadow mode, no node is capped yet, so check only that the breaker can carry the draw.

      - alert: EsnodeRackMeterFailed
        expr: |
          min by (cluster_id, currency) (
            esnode_rack_meter_up * on (job, instance) group_left (cluster_id) esnode_cluster_info
            or on (job, instance) esnode_rack_meter_up
          ) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The metered draw of {{ $labels.currency }} is unknown."
          runbook: Run `esnode power status` in the rack, then `esnode power meter test` on the reader. An emergency throttle stays until the meters work or are disabled.

      - alert: EsnodeMeterFailed
        expr: esnode_meter_up{role!~"rack|domain"} == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no valid reading from meter {{ $labels.meter }}."
          runbook: Run `esnode power meter test` on the node.

      - alert: EsnodeRackOnlyPeakEnforced
        expr: |
          max by (cluster_id, currency) (
            esnode_rack_power_guarantee{guarantee="peak"} * on (job, instance) group_left (cluster_id) esnode_cluster_info
          ) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.currency }} can stay above its continuous budget; only its peak is enforced."
          runbook: Run `esnode power status` in the rack. Repair the nodes that it names, or stop work.

      - alert: EsnodeRackLimitUnmet
        expr: |
          min by (cluster_id, currency) (
            esnode_rack_power_limit_met * on (job, instance) group_left (cluster_id) esnode_cluster_info
          ) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.currency }} does not meet its temporary power limit."
          runbook: Run `esnode power status` in the rack. It names the cause.

      - alert: EsnodeRackUnprotected
        expr: |
          max by (cluster_id, currency) (
            (esnode_rack_power_grade{grade="C"} unless ignoring (grade) esnode_rack_power_shadow == 1)
            * on (job, instance) group_left (cluster_id) esnode_cluster_info
          ) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The budget of {{ $labels.currency }} is not enforced."
          runbook: Run `esnode power status` in the rack. Repair the node that it names, end its shadow mode, or add it with `esnode power join`.

      - alert: EsnodeRackBreakerUnprotected
        # The other faults give grade C, and so fire EsnodeRackUnprotected.
        expr: |
          max by (cluster_id, currency, kind) (
            esnode_rack_power_unmet_condition{severity="warning", kind=~"above_rating|above_static_slot|.*_unstated|outside_circuit|circuit_unbounded|change_incomplete|supplies_failed|pdu_mismatch|pdu_loss_uncovered|cpus_uncapped|floor_outdated|node_silent"}
            * on (job, instance) group_left (cluster_id) esnode_cluster_info
          ) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The budgets of {{ $labels.currency }} do not protect a breaker: {{ $labels.kind }}."
          runbook: Run `esnode power status` in the rack. It names the nodes and the remedy.

      - alert: EsnodeRackGuaranteeAtRisk
        expr: |
          max by (cluster_id, currency, kind) (
            esnode_rack_power_unmet_condition{severity="info"}
            * on (job, instance) group_left (cluster_id) esnode_cluster_info
          ) == 1
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.currency }} does not meet a condition of its power guarantee: {{ $labels.kind }}."
          runbook: Run `esnode power status` in the rack. It names the nodes and the remedy.

      - alert: EsnodeShadowMode
        expr: |
          min by (cluster_id, currency) (
            esnode_rack_power_shadow * on (job, instance) group_left (cluster_id) esnode_cluster_info
          ) == 1
        for: 5m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.currency }} is in shadow mode, so nothing is enforced."
          runbook: Keep the site's own protection. Run `esnode power status` for the predicted caps, and `esnode report` for the gain.

      - alert: EsnodeSiteLimitsHoldBackWork
        expr: esnode_node_condition{kind="site_limited"} == 1
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "Only the site's own GPU limits slow the work on {{ $labels.instance }}."
          runbook: Set power_raise_limits = true on the node, and restart its agent.

      - alert: EsnodeDomainHoldsBackRacks
        # Expected in a busy, oversubscribed site. It says which budget is worth raising.
        expr: |
          max by (cluster_id, currency) (
            esnode_rack_power_binding{currency!~"rack:.*"} * on (job, instance) group_left (cluster_id) esnode_cluster_info
          ) == 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.currency }} has held back nodes for an hour, although their racks have power left."
          runbook: Run `esnode power site status`. Undo a cut that is over, raise that budget, or move a rack.

      - alert: EsnodePowerStranded
        # An isolated node counts all others as stranded, so take the smallest figure.
        expr: |
          min by (cluster_id, currency) (
            (esnode_rack_power_stranded_watts unless ignoring (state) esnode_rack_power_slots{state="observing"})
            * on (job, instance) group_left (cluster_id) esnode_cluster_info
          ) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} W of {{ $labels.currency }} are allocated to unreachable nodes."
          runbook: Bring the node back. `esnode power status` in the rack names it, and gives the command for a node that is powered off.

  - name: esnode-cluster
    rules:
      - alert: EsnodeNodeFailed
        # Only a node's own rack knows that its agent was stopped cleanly.
        expr: |
          min by (cluster_id, cluster) (
            esnode_cluster_members{state="failed"}
            * on (job, instance) group_left (cluster_id, cluster) esnode_cluster_info
          ) - (
            sum by (cluster_id, cluster) (max by (cluster_id, cluster, rack) (
              esnode_cluster_stopped_rack_peers
              * on (job, instance) group_left (cluster_id, cluster, rack) esnode_cluster_info
            ))
            or 0 * max by (cluster_id, cluster) (esnode_cluster_info)
          ) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          # An isolated node takes all others for failed, so a name needs half of the agents.
          summary: >-
            {{ $info := printf "esnode_cluster_info{cluster_id=%q}" $labels.cluster_id -}}
            {{ $failed := printf "esnode_cluster_member_failed and on (job, instance) %s" $info -}}
            {{ $names := printf "sum by (member) (%s) >= scalar(count(%s)) / 2 unless on (member) (%s) == 0" $failed $info $failed -}}
            Failed nodes in cluster {{ $labels.cluster }}: {{ $value }}.
            {{- range $position, $node := query $names | sortByLabel "member" }}
            {{- if $position }},{{ else }} Not responding:{{ end }} {{ $node | label "member" }}{{ end }}
          runbook: Check the node's power, its agent and the cluster port. `esnode cluster status` lists every failed node.

      - alert: EsnodeAgentDown
        expr: up{job=~"esnode.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook: Check `systemctl status esnode` or the pod, and that the metrics port is reachable.

      - alert: EsnodeMigrationStuck
        # A long drain is not stuck while its migrations keep finishing.
        expr: |
          esnode_migrations_under_way > 0
          unless on (job, instance) increase(esnode_migrations_total[5m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A migration from {{ $labels.instance }} has not finished in 30 minutes."
          runbook: Run `esnode migrations` on the node to see the step. Check the destination and its disk space.

      - alert: EsnodeCertificateExpiring
        expr: esnode_cluster_certificate_end_time_seconds - time() < 30 * 86400 unless esnode_cluster_certificate_expiry_enforced == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 30 days, or has expired."
          runbook: Run `esnode cluster renew` on the node with a new invite, and check the rack's issuer.

  - name: esnode-gpu
    rules:
      - alert: EsnodeGpuOverheating
        # The fixed temperature covers GPUs that report no thermal margin.
        expr: |
          group by (instance, uuid) (
            (
              (
                esnode_gpu_temperature_margin_celsius <= 4
                or (esnode_gpu_temperature_celsius >= 85 unless esnode_gpu_temperature_margin_celsius)
              )
              unless on (instance, uuid) label_replace(
                esnode_node_condition{kind="condition_ignored"}, "uuid", "$1", "subject", "overheating:(.+)"
              )
            ) or (
              esnode_gpu_clocks_event_reason{reason=~".w_thermal_slowdown"} == 1
              unless on (instance, uuid) label_replace(
                esnode_node_condition{kind="condition_ignored"}, "uuid", "$1", "subject", "thermal_slowdown:(.+)"
              )
            )
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with printf "esnode_gpu_info{instance=%q,uuid=%q}" $labels.instance $labels.uuid | query -}}
            GPU {{ . | first | label "index" }} ({{ $labels.uuid }}){{ else }}{{ $labels.uuid }}{{ end }}
            on {{ $labels.instance }} is overheating.
          runbook: Check fans and inlet temperature with `esnode status`. In a cluster, move jobs with `esnode cluster drain NODE`.

      - alert: EsnodeGpuFatalXid
        # The agent classifies Xids, and keeps this flag raised until the GPU recovers.
        expr: max by (instance, subject) (esnode_degradation_flag{kind="gpu_fault"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.subject }} on {{ $labels.instance }} is lost or needs a reset."
          runbook: Read the Xid and its remedy in `esnode events`. Drain the node, then reset the GPU or reboot.

      - alert: EsnodeGpuFailureRisk
        # The errors behind an ignored fault stay in the score, and so do a drained GPU's.
        expr: |
          max by (instance, uuid) (esnode_gpu_failure_risk_score) >= 70
          unless on (instance, uuid) label_replace(
            esnode_node_condition{kind="condition_ignored"}, "uuid", "$1", "subject", "gpu_(?:fault|ecc):(.+)"
          )
          unless on (instance, uuid) label_replace(
            esnode_node_condition{kind="gpu_drained"}, "uuid", "$1", "subject", "(.+)"
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.uuid }} on {{ $labels.instance }} has a failure risk score of {{ $value }}."
          runbook: Read the factors in `esnode aiops risk`. Checkpoint the GPU's jobs and schedule a diagnostic.

  - name: esnode-conditions
    rules:
      - alert: EsnodeNodeIgnoresPowerCap
        expr: esnode_node_condition{kind="power_cap_ignored"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} ignores its power cap while its rack is over budget."
          runbook: Drain the node or power it off, then repair its driver.

      - alert: EsnodePowerQuarantined
        expr: esnode_node_condition{kind="power_quarantined"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is held at its floor, because its power ledger is lost or outdated."
          runbook: Run `esnode cluster alerts`. It gives the command that resets the ledger, with the rack or row.

      - alert: EsnodeControllerRateLimited
        expr: esnode_node_condition{kind="rate_limited"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A controller on {{ $labels.instance }} would act, but stopped at its hourly limit."
          runbook: "`esnode control status` names the controller. Fix the cause, then run `esnode control resume`."

      - alert: EsnodeFrozen
        expr: count by (job) (esnode_node_condition{kind="frozen"}) > 0
        for: 12h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes have been frozen for 12 hours, so they trade no power and migrate no jobs."
          runbook: "`esnode cluster status` names the operator and the reason. Resume with `esnode cluster unfreeze`."

      - alert: EsnodeFreezePending
        expr: esnode_node_condition{kind="freeze_pending"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is frozen, but has not reached its fixed power limits."
          runbook: Run `esnode power status` on the node.

      - alert: EsnodePowerGateClosed
        expr: esnode_node_condition{kind="power_gate_closed"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The power cap of {{ $labels.instance }} is not in force, so no job starts there."
          runbook: Run `esnode power status` and `esnode diagnostics` on the node.

      - alert: EsnodeResourceLow
        expr: esnode_node_condition{kind="resource_low",subject!~"volume:.*"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running out of disk space, inodes, memory or processes."
          runbook: "`esnode status` on the node names the largest jobs. `esnode job cancel --delete-files JOB` frees a job's files."

      - alert: EsnodeSharedVolumeLow
        # Every node with a job on the volume reports it.
        expr: max by (job, subject) (esnode_node_condition{kind="resource_low",subject=~"volume:.*"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} is running out of space or inodes, and jobs work there."
          runbook: Free space on that volume, or enlarge it. `esnode cluster alerts` gives its mount point.

      - alert: EsnodeGpusReleased
        expr: esnode_node_condition{kind="gpus_released"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The GPUs of {{ $labels.instance }} have been released for 15 minutes, so esnode cannot cap or use them."
          runbook: "`esnode status` on the node names the user. End the release with `esnode release --resume`."

      - alert: EsnodeUsersRefused
        expr: esnode_node_condition{kind="users_refused"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses the jobs of the cluster's users."
          runbook: "`esnode status` on the node says whether it lacks `allow-jobs` or a user's account."

      - alert: EsnodePowerFallback
        expr: |
          max by (cluster_id, subject) (
            esnode_node_condition{kind="power_fallback"} * on (job, instance) group_left (cluster_id) esnode_cluster_info
          ) == 1
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} is limited to its fallback."
          runbook: Run `esnode cluster alerts`. It names the feed or meter.

      - alert: EsnodeRackWiringMismatch
        # The agents have already waited for a minute.
        expr: |
          max by (cluster_id, subject) (
            esnode_node_condition{kind="wiring_mismatch"} * on (job, instance) group_left (cluster_id) esnode_cluster_info
          ) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The currents of a PDU in {{ $labels.subject }} contradict the stated wiring."
          runbook: Run `esnode cluster alerts`, which names the circuit. Move the wrong cord, or correct the site file.

      - alert: EsnodeGpuMissing
        expr: esnode_node_condition{kind="gpu_missing"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} of {{ $labels.instance }} is missing."
          runbook: "`esnode status` on the node names the GPU's slot. If the GPU was removed on purpose, run `esnode node accept-gpus` there."

      - alert: EsnodeDriverMismatch
        expr: esnode_node_condition{kind="driver_mismatch"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "New processes cannot use the GPUs of {{ $labels.instance }}."
          runbook: The NVIDIA library was upgraded under the loaded kernel module. Drain the node and reboot it.

      - alert: EsnodeFabricNotReady
        expr: esnode_node_condition{kind="fabric_not_ready"} == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "CUDA cannot start on {{ $labels.instance }}: its NVLink fabric is not ready."
          runbook: Check that Fabric Manager runs, on the node or its NVLink switch trays, and that its version matches the driver's.

      - alert: EsnodeSupplyFault
        expr: esnode_node_condition{kind="supply_fault"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Power supply {{ $labels.subject }} of {{ $labels.instance }} has failed or is missing."
          runbook: Check the supply, its cord and its feed.

      - alert: EsnodeHardwareFault
        expr: esnode_node_condition{kind=~"hardware_fault|hardware_degraded"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} of {{ $labels.instance }} is failing."
          runbook: Run `esnode status` on the node, and repair or replace the named part.

      - alert: EsnodeFolderHung
        expr: esnode_node_condition{kind="folder_hung"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} does not answer on {{ $labels.instance }}."
          runbook: Check the folder's file server, and its mount on the node.

      - alert: EsnodePowerBrake
        expr: esnode_node_condition{kind="power_brake"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The power brake slows the GPUs of {{ $labels.instance }}."
          runbook: Check the node's power supplies and feeds.

      - alert: EsnodeSchedulerUnavailable
        expr: esnode_node_condition{kind="scheduler_unavailable"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach Slurm or Kubernetes, so it drains and migrates nothing."
          runbook: Check slurmctld or the API server, then run `esnode scheduler` on the node.

      - alert: EsnodeInviteExpiring
        expr: esnode_node_condition{kind="invite_expiring"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The invite {{ $labels.subject }} expires within 7 days, or has expired. New nodes then cannot join."
          runbook: Run `esnode cluster kubernetes secrets --rack RACKS | kubectl apply -f -` with all racks, and with --site-key or --namespace if you used them before.

      - alert: EsnodeMembershipFault
        expr: esnode_node_condition{kind="cluster_fault"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has the cluster fault {{ $labels.subject }}."
          runbook: Run `esnode cluster alerts`.

      - alert: EsnodeControllerStopped
        expr: esnode_node_condition{kind=~"controller_failing|rate_limited"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.subject }} controller of {{ $labels.instance }} does not act ({{ $labels.kind }})."
          runbook: Run `esnode status` on the node.

      - alert: EsnodeServiceUnavailable
        expr: esnode_node_condition{kind="service_unavailable"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent of {{ $labels.instance }} has a part that cannot start: {{ $labels.subject }}."
          runbook: Run `esnode status` on the node.

      - alert: EsnodeAlertsUndelivered
        expr: esnode_node_condition{kind="alert_undelivered"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The alerts of {{ $labels.instance }} do not reach {{ $labels.subject }}."
          runbook: Run `esnode cluster alerts --test` on the node.

      - alert: EsnodeRebootLoop
        # The node is down for much of the time, so one sample is enough.
        expr: max_over_time(esnode_node_condition{kind="reboot_loop"}[15m]) == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps rebooting."
          runbook: Read the end of `journalctl -b -1` on the node, and look for interrupted jobs in `esnode jobs`.

      - alert: EsnodeClockOffset
        expr: esnode_node_condition{kind="clock_offset"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} disagrees with its cluster."
          runbook: Run `esnode cluster alerts` for the offset, and `timedatectl` on the node.

      - alert: EsnodeCollectorFailing
        expr: esnode_node_condition{kind=~"failed_source|stalled_source"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.subject }} collector of {{ $labels.instance }} cannot read some or all of its targets."
          runbook: Run `esnode diagnostics` on the node.

      - alert: EsnodeGpuMemoryErrors
        expr: esnode_node_condition{kind="gpu_ecc"} == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} on {{ $labels.instance }} has uncorrected memory errors or a pending row remapping."
          runbook: Drain the node, then reset the GPU.

      - alert: EsnodePolicyFiring
        expr: esnode_node_condition{kind="policy_firing",severity!="info"} == 1
        annotations:
          summary: "Policy {{ $labels.subject }} is firing on {{ $labels.instance }}."
          runbook: Run `esnode policy status` on the node.

      - alert: EsnodeJobGpuUnused
        expr: esnode_job_gpu_unused_seconds >= 3600
        labels: {severity: info}
        annotations:
          summary: "Job {{ $labels.job_name }} on {{ $labels.instance }} has left a GPU unused for {{ $value | humanizeDuration }}."
          runbook: Ask the job's user to stop it or to request fewer GPUs. `esnode jobs` names the user.

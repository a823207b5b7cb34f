# promtool test rules alerts.test.yaml
# Each case has a healthy series beside the faulty one, and lists every alert that fires.
rule_files: [alerts.yaml]
tests:
  - name: meters fail, or show a load that the nodes do not report
    interval: 1m
    input_series:
      - {series: 'esnode_cluster_info{instance="n1",cluster_id="a"}', values: 1x15}
      - {series: 'esnode_cluster_info{instance="n2",cluster_id="a"}', values: 1x15}
      - {series: 'esnode_rack_meter_up{instance="n1",currency="rack:r01"}', values: 0x15}
      - {series: 'esnode_rack_meter_up{instance="n2",currency="rack:r02"}', values: 1x15}
      - {series: 'esnode_rack_power_budget_watts{instance="n2",currency="rack:r02"}', values: 5000x15}
      - {series: 'esnode_rack_power_draw_watts{instance="n2",currency="rack:r02"}', values: 4000x15}
      - {series: 'esnode_rack_power_metered_watts{instance="n2",currency="rack:r02"}', values: 5500x15}
      - {series: 'esnode_meter_up{meter="pdu",role="rack"}', values: 0x15}
      - {series: 'esnode_meter_up{meter="bmc",role="node"}', values: 1x15}
      - {series: 'esnode_meter_up{meter="mains",role="facility"}', values: 0x15}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 11m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeRackMeterFailed",severity="warning",cluster_id="a",currency="rack:r01"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeRackOverBudget",severity="critical",cluster_id="a",currency="rack:r02"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeMeterFailed",severity="warning",meter="mains",role="facility"}'}

  - name: static loads put a rack without a meter over its budget
    interval: 1m
    input_series:
      - {series: 'esnode_cluster_info{instance="n1",cluster_id="a"}', values: 1x5}
      - {series: 'esnode_rack_power_budget_watts{instance="n1",currency="rack:r01"}', values: 5000x5}
      - {series: 'esnode_rack_power_draw_watts{instance="n1",currency="rack:r01"}', values: 4800x5}
      - {series: 'esnode_rack_power_total_draw_watts{instance="n1",currency="rack:r01"}', values: 5300x5}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeRackOverBudget",severity="critical",cluster_id="a",currency="rack:r01"}'}

  - name: a row binds, and its own meter shows an excess or fails
    interval: 1m
    input_series:
      - {series: 'esnode_cluster_info{instance="n1",cluster_id="a"}', values: 1x65}
      - {series: 'esnode_rack_power_binding{instance="n1",currency="row:a"}', values: 1x65}
      - {series: 'esnode_rack_power_binding{instance="n1",currency="site:main"}', values: 0x65}
      - {series: 'esnode_rack_power_binding{instance="n1",currency="rack:r01"}', values: 1x65}
      - {series: 'esnode_rack_power_budget_watts{instance="n1",currency="row:a"}', values: 5000x65}
      - {series: 'esnode_rack_power_metered_watts{instance="n1",currency="row:a"}', values: 5500x65}
      - {series: 'esnode_rack_meter_up{instance="n1",currency="site:main"}', values: 0x65}
      - {series: 'esnode_meter_up{meter="feed",role="domain"}', values: 0x65}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 61m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeDomainHoldsBackRacks",severity="info",cluster_id="a",currency="row:a"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeRackOverBudget",severity="critical",cluster_id="a",currency="row:a"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeRackMeterFailed",severity="warning",cluster_id="a",currency="site:main"}'}

  - name: shadow mode and site limits are notices, and a partly enforcing rack is not
    interval: 1m
    input_series:
      - {series: 'esnode_cluster_info{instance="n1",cluster_id="a"}', values: 1x35}
      - {series: 'esnode_rack_power_grade{instance="n1",currency="rack:r01",grade="C"}', values: 1x35}
      - {series: 'esnode_rack_power_shadow{instance="n1",currency="rack:r01"}', values: 1x35}
      - {series: 'esnode_rack_power_grade{instance="n1",currency="rack:r02",grade="C"}', values: 1x35}
      - {series: 'esnode_rack_power_shadow{instance="n1",currency="rack:r02"}', values: 0x35}
      - {series: 'esnode_rack_power_stranded_watts{instance="n1",currency="rack:r02"}', values: 600x35}
      - {series: 'esnode_rack_power_slots{instance="n1",currency="rack:r02",state="observing"}', values: 2x35}
      - {series: 'esnode_node_condition{kind="site_limited"}', values: 1x35}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 31m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeShadowMode",severity="info",cluster_id="a",currency="rack:r01"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeRackUnprotected",severity="critical",cluster_id="a",currency="rack:r02"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeSiteLimitsHoldBackWork",severity="info",kind="site_limited"}'}

  - name: a lasting risk is one notice per rack, and a fault is left to the rack's grade
    interval: 1m
    input_series:
      - {series: 'esnode_cluster_info{instance="n1",cluster_id="a"}', values: 1x20}
      - {series: 'esnode_cluster_info{instance="n2",cluster_id="a"}', values: 1x20}
      - {series: 'esnode_rack_power_unmet_condition{instance="n1",currency="rack:r01",kind="forgets_budget",severity="info"}', values: 1x20}
      - {series: 'esnode_rack_power_unmet_condition{instance="n2",currency="rack:r01",kind="forgets_budget",severity="info"}', values: 1x20}
      - {series: 'esnode_rack_power_unmet_condition{instance="n1",currency="rack:r01",kind="gpu_unbounded",severity="warning"}', values: 1x20}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 16m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeRackGuaranteeAtRisk",severity="info",cluster_id="a",currency="rack:r01",kind="forgets_budget"}'}

  - name: a budget above its breaker's rating alerts although it is enforced
    interval: 1m
    input_series:
      - {series: 'esnode_cluster_info{instance="n1",cluster_id="a"}', values: 1x10}
      - {series: 'esnode_rack_power_grade{instance="n1",currency="rack:r01",grade="A"}', values: 1x10}
      - {series: 'esnode_rack_power_unmet_condition{instance="n1",currency="rack:r01",kind="above_rating",severity="warning"}', values: 1x10}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 6m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeRackBreakerUnprotected",severity="warning",cluster_id="a",currency="rack:r01",kind="above_rating"}'}

  - name: a rack that can hold only its peak
    interval: 1m
    input_series:
      - {series: 'esnode_cluster_info{instance="n1",cluster_id="a"}', values: 1x5}
      - {series: 'esnode_rack_power_guarantee{instance="n1",currency="rack:r01",guarantee="peak"}', values: 0 1x4}
      - {series: 'esnode_rack_power_guarantee{instance="n1",currency="rack:r01",guarantee="minute"}', values: 1 0x4}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeRackOnlyPeakEnforced",severity="critical",cluster_id="a",currency="rack:r01"}'}

  - name: an unmet temporary limit alerts, and a met one does not
    interval: 1m
    input_series:
      - {series: 'esnode_cluster_info{instance="n1",cluster_id="a",cluster="lab"}', values: 1x10}
      - {series: 'esnode_rack_power_limit_met{instance="n1",currency="rack:r01"}', values: 0x10}
      - {series: 'esnode_rack_power_limit_met{instance="n1",currency="rack:r02"}', values: 1x10}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeRackLimitUnmet",severity="critical",cluster_id="a",currency="rack:r01"}'}

  - name: rack alerts fire once per rack, and only in the affected cluster
    interval: 1m
    input_series:
      - {series: 'esnode_cluster_info{instance="n1",cluster_id="a",cluster="lab"}', values: 1x40}
      - {series: 'esnode_cluster_info{instance="n2",cluster_id="a",cluster="lab"}', values: 1x40}
      - {series: 'esnode_cluster_info{instance="m1",cluster_id="b",cluster="prod"}', values: 1x40}
      - {series: 'esnode_rack_power_budget_watts{instance="n1",currency="rack:r01"}', values: 5000x40}
      - {series: 'esnode_rack_power_budget_watts{instance="n2",currency="rack:r01"}', values: 5000x40}
      - {series: 'esnode_rack_power_budget_watts{instance="m1",currency="rack:r01"}', values: 5000x40}
      - {series: 'esnode_rack_power_draw_watts{instance="n1",currency="rack:r01"}', values: 5200x40}
      - {series: 'esnode_rack_power_draw_watts{instance="n2",currency="rack:r01"}', values: 5100x40}
      - {series: 'esnode_rack_power_draw_watts{instance="m1",currency="rack:r01"}', values: 5000x40}
      - {series: 'esnode_rack_power_grade{instance="n1",currency="rack:r01",grade="C"}', values: 1x40}
      - {series: 'esnode_rack_power_grade{instance="n2",currency="rack:r01",grade="C"}', values: 0x40}
      - {series: 'esnode_rack_power_grade{instance="m1",currency="rack:r01",grade="C"}', values: 0x40}
      - {series: 'esnode_rack_power_stranded_watts{instance="n1",currency="rack:r01"}', values: 300x40}
      - {series: 'esnode_rack_power_stranded_watts{instance="n2",currency="rack:r01"}', values: 900x40}
      - {series: 'esnode_rack_power_stranded_watts{instance="m1",currency="rack:r01"}', values: 0x40}
      - {series: 'esnode_cluster_members{instance="n1",state="failed"}', values: 1x40}
      - {series: 'esnode_cluster_members{instance="n2",state="failed"}', values: 2x40}
      - {series: 'esnode_cluster_members{instance="m1",state="failed"}', values: 0x40}
    alert_rule_test:
      - alertname: EsnodeRackOverBudget
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, cluster_id: a, currency: "rack:r01"}
            exp_annotations:
              summary: "rack:r01 draws 200 W more than its budget."
              runbook: Run `esnode power status` in the rack. If the budget is enforced, drain or power off the node that draws more than its cap. In shadow mode, no node is capped yet, so check only that the breaker can carry the draw.
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 0m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 31m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeRackOverBudget",severity="critical",cluster_id="a",currency="rack:r01"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeRackUnprotected",severity="critical",cluster_id="a",currency="rack:r01"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodePowerStranded",severity="warning",cluster_id="a",currency="rack:r01"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeNodeFailed",severity="critical",cluster_id="a",cluster="lab"}'}

  - name: a clean stop is no failed node
    interval: 1m
    input_series:
      - {series: 'esnode_cluster_info{job="esnode",instance="n1",cluster_id="a",cluster="lab",rack="r01"}', values: 1x10}
      - {series: 'esnode_cluster_members{job="esnode",instance="n1",state="failed"}', values: 1x5 2x4}
      - {series: 'esnode_cluster_stopped_rack_peers{job="esnode",instance="n1"}', values: 1x10}
    promql_expr_test:
      - expr: ALERTS{alertname="EsnodeNodeFailed"}
        eval_time: 5m
        exp_samples: []
      - expr: count(ALERTS{alertname="EsnodeNodeFailed",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{value: 1, labels: '{}'}]

  - name: a failed node is named, but not a stopped one, nor those that an isolated node misses
    interval: 1m
    input_series:
      - {series: 'esnode_cluster_info{job="esnode",instance="n1",cluster_id="a",cluster="lab",rack="r01"}', values: 1x10}
      - {series: 'esnode_cluster_info{job="esnode",instance="n2",cluster_id="a",cluster="lab",rack="r02"}', values: 1x10}
      - {series: 'esnode_cluster_info{job="esnode",instance="n3",cluster_id="a",cluster="lab",rack="r02"}', values: 1x10}
      - {series: 'esnode_cluster_members{job="esnode",instance="n1",state="failed"}', values: 3x10}
      - {series: 'esnode_cluster_stopped_rack_peers{job="esnode",instance="n1"}', values: 1x10}
      - {series: 'esnode_cluster_member_failed{job="esnode",instance="n1",member="isolated"}', values: 1x10}
      - {series: 'esnode_cluster_member_failed{job="esnode",instance="n2",member="isolated"}', values: 1x10}
      - {series: 'esnode_cluster_member_failed{job="esnode",instance="n1",member="dead"}', values: 1x10}
      - {series: 'esnode_cluster_member_failed{job="esnode",instance="n2",member="dead"}', values: 1x10}
      - {series: 'esnode_cluster_member_failed{job="esnode",instance="n1",member="stopped"}', values: 0x10}
      - {series: 'esnode_cluster_member_failed{job="esnode",instance="n2",member="stopped"}', values: 1x10}
      - {series: 'esnode_cluster_member_failed{job="esnode",instance="n3",member="stopped"}', values: 1x10}
      - {series: 'esnode_cluster_member_failed{job="esnode",instance="n3",member="healthy"}', values: 1x10}
    alert_rule_test:
      - alertname: EsnodeNodeFailed
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, cluster_id: a, cluster: lab}
            exp_annotations:
              summary: "Failed nodes in cluster lab: 2. Not responding: dead, isolated"
              runbook: Check the node's power, its agent and the cluster port. `esnode cluster status` lists every failed node.

  - name: a hot GPU is named by its index, if that is known
    interval: 1m
    input_series:
      - {series: 'esnode_gpu_temperature_margin_celsius{instance="n1",uuid="GPU-a"}', values: 0x10}
      - {series: 'esnode_gpu_temperature_margin_celsius{instance="n1",uuid="GPU-b"}', values: 0x10}
      - {series: 'esnode_gpu_info{instance="n1",uuid="GPU-a",index="3"}', values: 1x10}
    alert_rule_test:
      - alertname: EsnodeGpuOverheating
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1, uuid: GPU-a}
            exp_annotations:
              summary: GPU 3 (GPU-a) on n1 is overheating.
              runbook: &cooling Check fans and inlet temperature with `esnode status`. In a cluster, move jobs with `esnode cluster drain NODE`.
          - exp_labels: {severity: warning, instance: n1, uuid: GPU-b}
            exp_annotations:
              summary: GPU-b on n1 is overheating.
              runbook: *cooling

  - name: a volume that several nodes share makes one alert, and a local disk one for each node
    interval: 1m
    input_series:
      - {series: 'esnode_node_condition{job="esnode",instance="n1",kind="resource_low",subject="volume:nas:/home"}', values: 1x5}
      - {series: 'esnode_node_condition{job="esnode",instance="n2",kind="resource_low",subject="volume:nas:/home"}', values: 1x5}
      - {series: 'esnode_node_condition{job="esnode",instance="n2",kind="resource_low",subject="/scratch"}', values: 1x5}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeSharedVolumeLow",severity="warning",job="esnode",subject="volume:nas:/home"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeResourceLow",severity="warning",job="esnode",instance="n2",kind="resource_low",subject="/scratch"}'}

  - name: node alerts ignore a restart and a drain that makes progress
    interval: 1m
    input_series:
      - {series: 'up{job="esnode",instance="n1"}', values: 0x40}
      - {series: 'up{job="esnode",instance="n2"}', values: 1x28 0x2 1x9}
      - {series: 'esnode_migrations_under_way{instance="n1"}', values: 1x40}
      - {series: 'esnode_migrations_under_way{instance="n2"}', values: 1x40}
      - {series: 'esnode_migrations_total{instance="n2",result="released"}', values: 0+1x40}
      - {series: 'esnode_cluster_certificate_end_time_seconds{instance="n1"}', values: 2500000x40}
      - {series: 'esnode_cluster_certificate_end_time_seconds{instance="n2"}', values: 2700000x40}
      - {series: 'esnode_cluster_certificate_end_time_seconds{instance="n3"}', values: 2500000x40}
      - {series: 'esnode_cluster_certificate_expiry_enforced{instance="n3"}', values: 0x40}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 31m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeAgentDown",severity="warning",job="esnode",instance="n1"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeMigrationStuck",severity="warning",instance="n1"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeCertificateExpiring",severity="warning",instance="n1"}'}

  - name: GPU alerts ignore power capping and a GPU that is within its margin
    interval: 1m
    input_series:
      - {series: 'esnode_gpu_temperature_margin_celsius{uuid="hot"}', values: 3x15}
      - {series: 'esnode_gpu_temperature_margin_celsius{uuid="fine"}', values: 9x15}
      - {series: 'esnode_gpu_temperature_celsius{uuid="fine"}', values: 86x15}
      - {series: 'esnode_gpu_temperature_celsius{uuid="no-margin"}', values: 86x15}
      - {series: 'esnode_gpu_clocks_event_reason{uuid="slowed",reason="hw_thermal_slowdown"}', values: 1x15}
      - {series: 'esnode_gpu_clocks_event_reason{uuid="fine",reason="sw_power_cap"}', values: 1x15}
      - {series: 'esnode_gpu_failure_risk_score{uuid="worn"}', values: 80x15}
      - {series: 'esnode_gpu_failure_risk_score{uuid="fine"}', values: 10x15}
      - {series: 'esnode_degradation_flag{kind="gpu_throttle",subject="fine"}', values: 1x15}
      - {series: 'esnode_degradation_flag{kind="gpu_fault",subject="lost"}', values: 1x3 stale}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 0m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeGpuFatalXid",severity="critical",subject="lost"}'}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 11m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeGpuOverheating",severity="warning",uuid="hot"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeGpuOverheating",severity="warning",uuid="no-margin"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeGpuOverheating",severity="warning",uuid="slowed"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeGpuFailureRisk",severity="warning",uuid="worn"}'}

  - name: a controller that stopped at its hourly limit alerts, and one that only observes does not
    interval: 1m
    input_series:
      - {series: 'esnode_node_condition{kind="rate_limited",severity="info",instance="a"}', values: 1x10}
      - {series: 'esnode_node_condition{kind="observe",severity="info",instance="b"}', values: 1x10}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 6m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeControllerRateLimited",severity="warning",kind="rate_limited",instance="a"}'}

  - name: a freeze alerts once when it lasts, and for each node that cannot complete it
    interval: 1m
    input_series:
      - {series: 'esnode_node_condition{kind="frozen",job="esnode",instance="a"}', values: 1x730}
      - {series: 'esnode_node_condition{kind="frozen",job="esnode",instance="b"}', values: 1x730}
      - {series: 'esnode_node_condition{kind="freeze_pending",instance="b"}', values: 1x20}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 16m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeFreezePending",severity="warning",kind="freeze_pending",instance="b"}'}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12h5m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeFrozen",severity="warning",job="esnode"}'}

  - name: conditions that need a person alert, and intended capping does not
    interval: 1m
    input_series:
      - {series: 'esnode_node_condition{kind="power_capped",severity="info"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="policy_firing",severity="info"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="power_cap_ignored",severity="critical"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="power_quarantined",severity="critical"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="power_gate_closed",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="driver_mismatch",severity="critical"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="fabric_not_ready",severity="critical"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="supply_fault",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="folder_hung",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="hardware_fault",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="hardware_degraded",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{instance="n9",kind="power_fallback",subject="rack:r01"}', values: 1x20}
      - {series: 'esnode_node_condition{instance="n9",kind="wiring_mismatch",subject="rack:r01"}', values: 1x20}
      - {series: 'esnode_cluster_info{instance="n9",cluster_id="c"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="power_brake",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="scheduler_unavailable",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="invite_expiring",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="cluster_fault",severity="critical"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="controller_failing",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="failed_source",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="clock_offset",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="reboot_loop",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="alert_undelivered",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="service_unavailable",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="gpu_ecc",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="gpu_missing",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="resource_low",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="gpus_released",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="users_refused",severity="warning"}', values: 1x20}
      - {series: 'esnode_node_condition{kind="policy_firing",severity="warning"}', values: 1x20}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 16m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeNodeIgnoresPowerCap",severity="critical",kind="power_cap_ignored"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodePowerQuarantined",severity="critical",kind="power_quarantined"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodePowerGateClosed",severity="warning",kind="power_gate_closed"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeDriverMismatch",severity="critical",kind="driver_mismatch"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeFabricNotReady",severity="critical",kind="fabric_not_ready"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeSupplyFault",severity="warning",kind="supply_fault"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeFolderHung",severity="warning",kind="folder_hung"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeHardwareFault",severity="warning",kind="hardware_fault"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeHardwareFault",severity="warning",kind="hardware_degraded"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodePowerFallback",severity="warning",cluster_id="c",subject="rack:r01"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeRackWiringMismatch",severity="warning",cluster_id="c",subject="rack:r01"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodePowerBrake",severity="warning",kind="power_brake"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeSchedulerUnavailable",severity="warning",kind="scheduler_unavailable"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeInviteExpiring",severity="warning",kind="invite_expiring"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeMembershipFault",severity="critical",kind="cluster_fault"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeControllerStopped",severity="warning",kind="controller_failing"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeCollectorFailing",severity="warning",kind="failed_source"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeClockOffset",severity="warning",kind="clock_offset"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeRebootLoop",severity="warning",kind="reboot_loop"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeAlertsUndelivered",severity="warning",kind="alert_undelivered"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeServiceUnavailable",severity="warning",kind="service_unavailable"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeGpuMemoryErrors",severity="warning",kind="gpu_ecc"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeGpuMissing",severity="warning",kind="gpu_missing"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeResourceLow",severity="warning",kind="resource_low"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeGpusReleased",severity="warning",kind="gpus_released"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeUsersRefused",severity="warning",kind="users_refused"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodePolicyFiring",severity="warning",kind="policy_firing"}'}

  - name: a job has left a GPU unused for an hour
    interval: 1m
    input_series:
      - {series: 'esnode_job_gpu_unused_seconds{instance="n1",kind="slurm",job_id="7",job_name="notebook"}', values: 0+60x65}
      - {series: 'esnode_job_gpu_unused_seconds{instance="n1",kind="slurm",job_id="8",job_name="paused"}', values: 0x30 60+60x34}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 61m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeJobGpuUnused",severity="info",instance="n1",kind="slurm",job_id="7",job_name="notebook"}'}

  - name: an ignored condition fires nothing, but another GPU or another kind does
    interval: 1m
    input_series:
      - {series: 'esnode_node_condition{instance="n1",kind="condition_ignored",severity="info",subject="overheating:a"}', values: 1x15}
      - {series: 'esnode_node_condition{instance="n1",kind="condition_ignored",severity="info",subject="thermal_slowdown:a"}', values: 1x15}
      - {series: 'esnode_node_condition{instance="n1",kind="condition_ignored",severity="info",subject="gpu_fault:a"}', values: 1x15}
      - {series: 'esnode_node_condition{instance="n1",kind="condition_ignored",severity="info",subject="overheating:b"}', values: 1x15}
      - {series: 'esnode_node_condition{instance="n1",kind="condition_ignored",severity="info",subject="hardware_degraded:FAN3"}', values: 1x15}
      - {series: 'esnode_node_condition{instance="n1",kind="fan_absent",severity="info",subject="FAN4"}', values: 1x15}
      - {series: 'esnode_gpu_temperature_margin_celsius{instance="n1",uuid="a"}', values: 0x15}
      - {series: 'esnode_gpu_clocks_event_reason{instance="n1",uuid="a",reason="sw_thermal_slowdown"}', values: 1x15}
      - {series: 'esnode_gpu_clocks_event_reason{instance="n1",uuid="b",reason="sw_thermal_slowdown"}', values: 1x15}
      - {series: 'esnode_gpu_failure_risk_score{instance="n1",uuid="a"}', values: 90x15}
      - {series: 'esnode_gpu_failure_risk_score{instance="n1",uuid="b"}', values: 90x15}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeGpuOverheating",severity="warning",instance="n1",uuid="b"}'}
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeGpuFailureRisk",severity="warning",instance="n1",uuid="b"}'}

  - name: A GPU that is out of service raises no alert for its risk, unlike one that is still in use
    interval: 1m
    input_series:
      - {series: 'esnode_gpu_failure_risk_score{instance="n1",uuid="a"}', values: 80x15}
      - {series: 'esnode_gpu_failure_risk_score{instance="n1",uuid="b"}', values: 80x15}
      - {series: 'esnode_node_condition{instance="n1",kind="gpu_drained",severity="info",subject="a"}', values: 1x15}
      - {series: 'esnode_node_condition{instance="n1",kind="gpu_draining",severity="info",subject="b"}', values: 1x15}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertstate="firing",alertname="EsnodeGpuFailureRisk",severity="warning",instance="n1",uuid="b"}'}

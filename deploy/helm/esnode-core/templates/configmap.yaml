{{- include "esnode.validate" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "esnode.metadata" . | nindent 2 }}
data:
  esnode.toml: |
    listen_address = "{{ include "esnode.bindHost" . }}:{{ .Values.ports.metrics }}"
    cluster_bind = "{{ include "esnode.bindHost" . }}:{{ .Values.ports.cluster }}"
    rootfs_path = "/host"
    log_format = "json"
    # The image has no systemctl.
    enable_units = false
    # A job would run inside this privileged pod and end with it.
    jobs_from_peers = "none"
    {{- if .Values.tsdb.hostPath }}
    enable_local_tsdb = true
    local_tsdb_path = "/var/lib/esnode/tsdb"
    {{- end }}
    {{- $racks := (include "esnode.budgets" . | fromJson).racks }}
    {{- if and $racks (not (regexMatch "(?m)^\\s*power_budget_racks\\s*=" .Values.config.extra)) }}
    power_budget_racks = {{ keys $racks | sortAlpha | toJson }}
    {{- end }}
    kubernetes_invites_path = "/etc/esnode-invites"
    kubernetes_rack_label = {{ quote .Values.cluster.rackLabel }}
    {{- with include "esnode.gate" . | fromJson }}
    {{- if .enabled }}
    kubernetes_gate_taint = {{ quote .taint }}
    {{- end }}
    {{- end }}
    scheduler = "kubernetes"
    control_scheduler = {{ quote .Values.scheduler.mode }}
    {{- if and (eq .Values.scheduler.mode "enforce") (not (regexMatch "(?m)^\\s*control_migration\\s*=" .Values.config.extra)) }}
    control_migration = "enforce"
    {{- end }}
    {{- range $class, $priority := .Values.scheduler.priorities }}
    scheduler_priorities.{{ quote $class }} = {{ $priority }}
    {{- end }}
    {{- with .Values.scheduler.migrate }}
    scheduler_migrate = {{ toJson . }}
    {{- end }}
    {{- with .Values.config.ignoreConditions }}
    {{- if regexMatch "(?m)^\\s*ignore_conditions\\s*=" $.Values.config.extra }}
    {{- fail "config.extra also sets ignore_conditions; move its entries to config.ignoreConditions" }}
    {{- end }}
    ignore_conditions = {{ toJson . }}
    {{- end }}
    orchestrator.enabled = {{ not (empty .Values.config.orchestrator.token) }}
    orchestrator.allow_public = {{ .Values.config.orchestrator.allowPublic }}
    orchestrator.user = "nobody"
    {{- with .Values.config.extra }}
    {{- . | nindent 4 }}
    {{- end }}

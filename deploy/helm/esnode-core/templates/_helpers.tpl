{{- define "esnode.labels" -}}
app.kubernetes.io/name: esnode
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "esnode.metadata" -}}
name: {{ .Release.Name }}
namespace: {{ .Release.Namespace }}
labels:
  {{- include "esnode.labels" . | nindent 2 }}
{{- end }}

{{/* `helm upgrade --reuse-values` from 0.2.0 brings no defaults for newer values. */}}
{{- define "esnode.gate" -}}
{{- $resources := dict "cpu" "500m" "memory" "128Mi" }}
{{- $gate := .Values.gate | default dict | deepCopy }}
{{- $defaults := dict "enabled" "auto" "taint" "esnode.io/power-gate" "inject" true "runAsUser" 65534 "resources" (dict "requests" $resources "limits" $resources) }}
{{- range $key, $value := $defaults }}
{{- if not (hasKey $gate $key) }}{{ $_ := set $gate $key $value }}{{ end }}
{{- end }}
{{- if eq (toString $gate.enabled) "auto" }}{{ $_ := set $gate "enabled" (not (empty (or .Values.budgets .Values.site))) }}{{ end }}
{{- if not $gate.inject }}{{ $_ := unset $gate "injectionApi" }}{{ end }}
{{- $isDetected := and $gate.inject (not $gate.injectionApi) }}
{{- range $version := list "v1beta1" "v1" }}
{{- $api := printf "admissionregistration.k8s.io/%s" $version }}
{{- if and $isDetected ($.Capabilities.APIVersions.Has (printf "%s/MutatingAdmissionPolicy" $api)) }}
{{- $_ := set $gate "injectionApi" $api }}
{{- end }}
{{- end }}
{{- toJson $gate }}
{{- end }}

{{/* Not empty if the gate is on, but GPU pods lack its init container or cannot pull it. */}}
{{- define "esnode.gateWarning" -}}
{{- $gate := include "esnode.gate" . | fromJson }}
{{- if and $gate.enabled (not $gate.injectionApi) (not $gate.require) -}}
After a reboot, GPU pods can restart before their node is capped, because
{{- if $gate.inject }} MutatingAdmissionPolicy was not detected (helm template cannot detect it). If the cluster serves that API, set gate.injectionApi. Otherwise add
{{- else }} gate.inject is off. Add
{{- end }} the init container esnode-gate to GPU pods, and set gate.require.
{{- else if and $gate.enabled $gate.injectionApi .Values.imagePullSecrets (not $gate.image) (not $gate.imagePullSecrets) -}}
From Kubernetes 1.35, GPU pods cannot start the init container esnode-gate unless they may pull its image, which needs imagePullSecrets here. Set gate.image to an image that needs no Secret, or set gate.imagePullSecrets.
{{- end }}
{{- end }}

{{/* A power value in watts. Empty for rarer notations, which the signer checks. */}}
{{- define "esnode.watts" -}}
{{- $text := toString . | lower | nospace }}
{{- if regexMatch "^[0-9]+([.][0-9]+)?(k?w)?$" $text }}
{{- mulf (regexFind "^[0-9.]+" $text) (hasSuffix "kw" $text | ternary 1000 1) }}
{{- end }}
{{- end }}

{{/* Not empty if the agents may act as a scheduler integration. */}}
{{- define "esnode.acts" -}}
{{- if or (eq .Values.scheduler.mode "enforce") .Values.scheduler.keepWriteAccess }}true{{ end }}
{{- end }}

{{- define "esnode.bindHost" -}}
{{ eq (toString .Values.bindAddress) "::" | ternary "[::]" "0.0.0.0" }}
{{- end }}

{{/* The racks of `budgets` or `site`, and the file that the signer gets, as JSON. */}}
{{- define "esnode.budgets" -}}
{{- $site := .Values.site }}
{{- if not $site }}
{{- toJson (dict "racks" (.Values.budgets | default dict) "name" "racks.json" "text" (toJson .Values.budgets)) }}
{{- else }}
{{- $file := dict "name" "site.json" "text" (toJson $site) "racks" dict }}
{{- if kindIs "string" $site }}
{{- $_ := set $file "text" $site }}
{{- $site = trimPrefix "\ufeff" $site }}
{{- if regexMatch "^(\\s*#.*\\n)*\\s*(---|\\{|[\\w\"'.-]+ *:)" $site }}
{{- $_ := set $file "name" "site.yaml" }}
{{- $site = fromYaml $site }}
{{- else }}
{{- $_ := set $file "name" "site.toml" }}
{{- /* Through tpl, so that only a TOML file needs Helm 3.17. */}}
{{- $site = tpl "{{ fromToml .text | toJson }}" (dict "text" $site "Template" .Template) | fromJson }}
{{- end }}
{{- end }}
{{- range $key, $section := $site }}
{{- if and (has (lower $key) (list "rack" "racks")) (kindIs "map" $section) }}{{ $_ := set $file "racks" $section }}{{ end }}
{{- end }}
{{- if not $file.racks }}
{{- fail (printf "site has no racks (%s); pass the file's content, as in --set-file site=site.toml" ($site.Error | default "no such section")) }}
{{- end }}
{{- range $rack, $table := $file.racks }}
{{- if not (and (kindIs "map" $table) (has "nodes" (keys $table | join " " | lower | splitList " "))) }}
{{- fail (printf "site: rack %s needs its number of nodes, such as nodes = 4" $rack) }}
{{- end }}
{{- end }}
{{- toJson $file }}
{{- end }}
{{- end }}

{{/* Checks that values.schema.json cannot express. */}}
{{- define "esnode.validate" -}}
{{- range $name, $value := dict "image.tag" .Values.image.tag "config.orchestrator.token" .Values.config.orchestrator.token }}
{{- if kindIs "float64" $value }}
{{- fail (printf "%s was read as a number, which can change its digits; put it in quotes" $name) }}
{{- end }}
{{- end }}
{{- if eq (int .Values.ports.metrics) (int .Values.ports.cluster) }}
{{- fail "ports.metrics and ports.cluster must differ" }}
{{- end }}
{{- if and .Values.budgets .Values.site }}
{{- fail "set budgets or site, not both; `esnode power site export` prints the budgets as a site file" }}
{{- end }}
{{- range $rack, $budget := .Values.budgets }}
{{- range $key, $value := pick $budget "power" "peak" "floor" "fallback" }}
{{- if not (regexMatch "(?i)^[0-9.,_'e+ ]+(k|[km]?w|(kilo|mega)?watts?)?$" (toString $value | trim)) }}
{{- fail (printf "budgets.%s.%s (%v) is not a power value; write watts, such as 350W or 5.2kW" $rack $key $value) }}
{{- end }}
{{- end }}
{{- $power := include "esnode.watts" $budget.power }}
{{- $peak := include "esnode.watts" $budget.peak }}
{{- if and $power $peak (le (float64 $peak) (float64 $power)) }}
{{- fail (printf "budgets.%s.peak (%v) must be above its power (%v); raise or omit the peak" $rack $budget.peak $budget.power) }}
{{- end }}
{{- end }}
{{- end }}

{{- define "esnode.image" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* For containers that only need root's files in the state directory. */}}
{{- define "esnode.restricted" -}}
securityContext:
  runAsUser: 0
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  seLinuxOptions: {type: spc_t}
{{- end }}

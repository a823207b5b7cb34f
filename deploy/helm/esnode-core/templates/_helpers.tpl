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

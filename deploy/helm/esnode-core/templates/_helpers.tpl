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

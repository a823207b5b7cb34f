{{- if .Values.config.orchestrator.token }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "esnode.metadata" . | nindent 2 }}
data:
  token: {{ .Values.config.orchestrator.token | toString | b64enc | quote }}
{{- end }}

apiVersion: v1
kind: Service
metadata:
  {{- include "esnode.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  selector:
    {{- include "esnode.labels" . | nindent 4 }}
  ports:
    - {name: metrics, port: {{ .Values.ports.metrics }}, targetPort: metrics}

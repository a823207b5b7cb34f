{{- $file := include "esnode.budgets" . | fromJson }}
{{- if $file.racks }}
{{- $name := printf "%s-budgets" .Release.Name }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
data:
  {{ $file.name }}: {{ toJson $file.text }}
---
# Signs budgets and gives new nodes their reserved slots. Power capping does not depend on it.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
spec:
  # Two signers would fork the operator log.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: &labels
      app.kubernetes.io/name: esnode-budgets
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  template:
    metadata:
      labels: *labels
      annotations:
        checksum/budgets: {{ $file.text | sha256sum | quote }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The command is PID 1, which ignores SIGTERM, and it can resume after any step.
      terminationGracePeriodSeconds: 1
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- if (include "esnode.gate" . | fromJson).enabled }}
      nodeSelector: {esnode.io/member: "true"}
      {{- else }}
      nodeSelector: {{ merge (dict .Values.cluster.rackLabel (keys $file.racks | sortAlpha | first)) .Values.nodeSelector | toJson }}
      {{- end }}
      # Not NoExecute, so that the pod leaves a node that is unreachable.
      tolerations:
        - {operator: Exists, effect: NoSchedule}
      containers:
        - name: budgets
          {{- include "esnode.image" . | nindent 10 }}
          # A Secret's directory is open to all users, which esnode refuses for keys.
          command:
            - sh
            - -ec
            - 'umask 077; mkdir -p /tmp/keys; cp /etc/esnode-operator/* /tmp/keys; exec "$@"'
            - sh
          args: [esnode, power, reconcile, /etc/esnode-budgets/{{ $file.name }}, --operator-dir, /tmp/keys]
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests: {cpu: 10m, memory: 96Mi}
          {{- include "esnode.restricted" . | nindent 10 }}
          volumeMounts:
            - {name: state, mountPath: /var/lib/esnode, readOnly: true}
            - {name: budgets, mountPath: /etc/esnode-budgets, readOnly: true}
            - {name: operator, mountPath: /etc/esnode-operator, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: state, hostPath: {path: {{ .Values.state.hostPath | quote }}, type: DirectoryOrCreate}}
        - {name: budgets, configMap: {name: {{ $name }}}}
        - {name: operator, secret: {secretName: {{ .Values.cluster.operatorSecret | quote }}}}
        - {name: tmp, emptyDir: {medium: Memory}}
{{- end }}

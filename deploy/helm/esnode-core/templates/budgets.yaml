{{- range $rack, $budget := .Values.budgets }}
---
# Helm runs hooks one at a time, so the operator log does not fork.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $.Release.Name }}-budget-{{ $rack | lower | replace "_" "-" }}
  namespace: {{ $.Release.Namespace }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # The command fails until the rack's agents have joined.
  backoffLimit: 8
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      nodeSelector:
        {{- merge (dict $.Values.cluster.rackLabel $rack) $.Values.nodeSelector | toYaml | nindent 8 }}
      {{- pick $.Values "imagePullSecrets" "tolerations" | toYaml | nindent 6 }}
      containers:
        - name: budget
          {{- include "esnode.image" $ | nindent 10 }}
          # A Secret's directory is open to all users, which esnode refuses for keys.
          command:
            - sh
            - -ec
            - 'umask 077; mkdir -p /tmp/keys; cp /etc/esnode-operator/* /tmp/keys; exec "$@"'
            - sh
          args: [esnode, power, budget, set, {{ lower $rack | quote }}, {{ quote $budget.power }},
            {{- with $budget.peak }}
            --peak, {{ quote . }},
            {{- end }}
            --min-nodes, {{ quote $budget.nodes }}, --if-changed, --yes, --operator-dir, /tmp/keys]
          terminationMessagePolicy: FallbackToLogsOnError
          {{- include "esnode.restricted" $ | nindent 10 }}
          volumeMounts:
            - {name: state, mountPath: /var/lib/esnode, readOnly: true}
            - {name: operator, mountPath: /etc/esnode-operator, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: state, hostPath: {path: {{ $.Values.state.hostPath | quote }}, type: DirectoryOrCreate}}
        - {name: operator, secret: {secretName: {{ $.Values.cluster.operatorSecret | quote }}}}
        - {name: tmp, emptyDir: {medium: Memory}}
{{- end }}

apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "esnode.metadata" . | nindent 2 }}
  {{- /* helm template and Argo CD do not show NOTES.txt, and Argo CD also drops comments. */}}
  {{- with include "esnode.gateWarning" . }}
  # WARNING: the power gate is incomplete.
  annotations:
    esnode.io/warning: {{ quote . }}
  {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "esnode.labels" . | nindent 6 }}
  # A pod is ready once its cap is in force; this adds time for its peers to see that.
  minReadySeconds: 10
  updateStrategy:
    rollingUpdate: {maxUnavailable: 1}
  template:
    metadata:
      labels:
        {{- include "esnode.labels" . | nindent 8 }}
      annotations:
        kubectl.kubernetes.io/default-container: agent
        checksum/config: {{ list (include (print .Template.BasePath "/configmap.yaml") .) .Values.config | toJson | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ .Release.Name }}
      hostNetwork: true
      hostPID: true
      dnsPolicy: ClusterFirstWithHostNet
      enableServiceLinks: false
      {{- range $key := list "affinity" "imagePullSecrets" "nodeSelector" "priorityClassName" "tolerations" }}
      {{- with get $.Values $key }}
      {{- dict $key . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- $runtime := .Values.runtimeClassName | default (lookup "node.k8s.io/v1" "RuntimeClass" "" "nvidia" | empty | ternary "none" "nvidia") }}
      {{- if ne $runtime "none" }}
      runtimeClassName: {{ quote $runtime }}
      {{- end }}
      {{- if and (or .Values.budgets .Values.site) (not .Values.affinity) (not (omit (.Values.nodeSelector | default dict) "kubernetes.io/os")) }}
      # An agent that cannot join holds the lowest limits, which a node outside the racks must not.
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              {{- range list .Values.cluster.rackLabel "nvidia.com/gpu.present" "cloud.google.com/gke-accelerator" }}
              - matchExpressions: [{key: {{ quote . }}, operator: Exists}]
              {{- end }}
      {{- end }}
      containers:
        - name: agent
          {{- include "esnode.image" . | nindent 10 }}
          command: [esnode, agent]
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: ESNODE_CLUSTER_ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            # NVIDIA's runtime then mounts NVML, without allocating a GPU to this pod.
            - {name: NVIDIA_VISIBLE_DEVICES, value: all}
            - {name: NVIDIA_DRIVER_CAPABILITIES, value: utility}
            {{- $isGke := contains "-gke." .Capabilities.KubeVersion.Version }}
            {{- $libraries := .Values.driverLibraryDir | default ($isGke | ternary "/home/kubernetes/bin/nvidia/lib64" "none") }}
            {{- if ne $libraries "none" }}
            - {name: LD_LIBRARY_PATH, value: {{ printf "/host%s" $libraries | quote }}}
            {{- end }}
            {{- if .Values.config.orchestrator.token }}
            - name: ESNODE_ORCHESTRATOR_TOKEN
              valueFrom: {secretKeyRef: {name: {{ .Release.Name }}, key: token}}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: metrics, containerPort: {{ .Values.ports.metrics }}}
            - {name: cluster-tcp, containerPort: {{ .Values.ports.cluster }}}
            - {name: cluster-udp, containerPort: {{ .Values.ports.cluster }}, protocol: UDP}
          livenessProbe:
            # A container that started before NVIDIA's toolkit gets NVML only by a restart.
            httpGet: {path: "/healthz?nvml=1", port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: "/readyz?gate=1", port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          {{- pick .Values "resources" "securityContext" | toYaml | nindent 10 }}
          volumeMounts:
            - {name: config, mountPath: /etc/esnode, readOnly: true}
            - {name: invites, mountPath: /etc/esnode-invites, readOnly: true}
            - {name: state, mountPath: /var/lib/esnode}
            - {name: budget-marker, mountPath: /var/lib/esnode-budget}
            {{- if .Values.tsdb.hostPath }}
            - {name: tsdb, mountPath: /var/lib/esnode/tsdb}
            {{- end }}
            - {name: host, mountPath: /host, readOnly: true, mountPropagation: HostToContainer}
            - {name: pod-resources, mountPath: /var/lib/kubelet/pod-resources, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.meterSecret }}
            - {name: meters, mountPath: /etc/esnode-meters, readOnly: true}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ .Release.Name }}}}
        - name: invites
          projected:
            # The last source wins, so a leftover from a longer list of racks replaces no invite.
            sources:
              {{- range untilStep (int (.Values.cluster.inviteSecretCount | default 10)) 1 -1 }}
              - secret: {name: {{ printf "%s-%d" $.Values.cluster.inviteSecret . | quote }}, optional: true}
              {{- end }}
              - secret: {name: {{ .Values.cluster.inviteSecret | quote }}, optional: true}
        - {name: state, hostPath: {path: {{ .Values.state.hostPath | quote }}, type: DirectoryOrCreate}}
        - {name: budget-marker, hostPath: {path: {{ .Values.state.markerHostPath | default "/var/lib/esnode-budget" | quote }}, type: DirectoryOrCreate}}
        {{- with .Values.tsdb.hostPath }}
        - {name: tsdb, hostPath: {path: {{ quote . }}, type: DirectoryOrCreate}}
        {{- end }}
        - {name: host, hostPath: {path: /}}
        - {name: pod-resources, hostPath: {path: "{{ .Values.kubeletDir }}/pod-resources"}}
        - {name: tmp, emptyDir: {}}
        {{- with .Values.meterSecret }}
        - {name: meters, secret: {secretName: {{ quote . }}, optional: true}}
        {{- end }}

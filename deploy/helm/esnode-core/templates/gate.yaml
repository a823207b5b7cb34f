{{- define "esnode.gpuPods" }}
{{- /* A pod can request a DRA device class as a resource: by the class's name, or by an alias such as example.com/gpu. */}}
{{- $gpus := "^(nvidia[.]com/(gpu|mig-)|amd[.]com/(gpu|[a-z]px_nps)|gpu[.]intel[.]com/|deviceclass[.]resource[.]kubernetes[.]io/)|/gpu([.-]|$)" }}
matchConstraints:
  namespaceSelector: {{ .namespaceSelector | default dict | toJson }}
  resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
matchConditions:
  - name: uses-gpus
    expression: >-
      has(object.spec.resourceClaims) ||
      (object.spec.containers + object.spec.?initContainers.orValue([])).exists(container,
        container.?resources.?limits.orValue({}).exists(name, name.matches({{ quote $gpus }})) ||
        container.?resources.?requests.orValue({}).exists(name, name.matches({{ quote $gpus }})))
  - name: lacks-gate
    expression: '!object.spec.?initContainers.orValue([]).exists(container, container.name == "esnode-gate")'
  - name: is-not-static
    expression: '!("kubernetes.io/config.mirror" in object.metadata.?annotations.orValue({}))'
{{- end }}

{{- $gate := include "esnode.gate" . | fromJson }}
{{- $name := printf "%s.%s.gate" .Release.Namespace .Release.Name }}
{{- if and $gate.enabled $gate.injectionApi }}
{{- $host := eq (toString .Values.bindAddress) "::" | ternary "[$(HOST_IP)]" "$(HOST_IP)" }}
# After a reboot the kubelet restarts bound pods whatever the taints say, but it first runs their
# init containers again.
apiVersion: {{ $gate.injectionApi }}
kind: MutatingAdmissionPolicy
metadata:
  name: {{ $name }}
spec:
  failurePolicy: Fail
  reinvocationPolicy: IfNeeded
  {{- include "esnode.gpuPods" $gate | indent 2 }}
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          (has(object.spec.initContainers) ? [] : [JSONPatch{op: "add", path: "/spec/initContainers", value: []}]) +
          [JSONPatch{op: "add", path: "/spec/initContainers/0", value: Object.spec.initContainers{
            name: "esnode-gate",
            image: {{ $gate.image | default (include "esnode.image" . | fromYaml).image | quote }},
            imagePullPolicy: "IfNotPresent",
            command: ["esnode", "--agent", "http://{{ $host }}:{{ .Values.ports.metrics }}", "power", "gate", "--timeout", "365d"],
            env: [Object.spec.initContainers.env{
              name: "HOST_IP",
              valueFrom: Object.spec.initContainers.env.valueFrom{
                fieldRef: Object.spec.initContainers.env.valueFrom.fieldRef{fieldPath: "status.hostIP"}}}],
            resources: Object.spec.initContainers.resources{
              {{- range $kind, $amounts := $gate.resources }}
              {{ $kind }}: { {{- range $key, $amount := $amounts }}{{ quote $key }}: {{ quote $amount }}, {{ end -}} },
              {{- end }}
            },
            securityContext: Object.spec.initContainers.securityContext{
              runAsNonRoot: true,
              runAsUser: {{ int64 $gate.runAsUser }},
              allowPrivilegeEscalation: false,
              readOnlyRootFilesystem: true,
              capabilities: Object.spec.initContainers.securityContext.capabilities{drop: ["ALL"]},
              seccompProfile: Object.spec.initContainers.securityContext.seccompProfile{type: "RuntimeDefault"}}}}]
    {{- range $gate.imagePullSecrets }}
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          (has(object.spec.imagePullSecrets) ? [] : [JSONPatch{op: "add", path: "/spec/imagePullSecrets", value: []}]) +
          (object.spec.?imagePullSecrets.orValue([]).exists(secret, secret.?name.orValue("") == {{ quote .name }}) ? [] :
            [JSONPatch{op: "add", path: "/spec/imagePullSecrets/-", value: Object.spec.imagePullSecrets{name: {{ quote .name }}}}])
    {{- end }}
---
apiVersion: {{ $gate.injectionApi }}
kind: MutatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
spec:
  policyName: {{ $name }}
{{- end }}
{{- if and $gate.enabled $gate.require }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
spec:
  {{- include "esnode.gpuPods" $gate | indent 2 }}
  validations:
    - expression: "false"
      message: a GPU pod needs the init container esnode-gate, which waits for the node's power cap; see docs/cluster/kubernetes.md
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}

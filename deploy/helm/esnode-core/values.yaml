image:
  # No image is published. Build deploy/docker/Dockerfile and push it to your registry.
  repository: localhost/esnode
  tag: ""  # default: the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Use "::" if the nodes' primary addresses are IPv6.
bindAddress: 0.0.0.0
# Host ports. node_exporter also defaults to 9100.
ports:
  metrics: 9100
  cluster: 7947

cluster:
  # `esnode cluster kubernetes secrets` prints both Secrets.
  # Holds `rack.RACK` and `issuer.RACK` for each rack, and the founding invite as `node.NODE`.
  inviteSecret: esnode-invites
  # About 70 racks fit one Secret. Further ones end in -2, -3 and so on, and may be absent.
  inviteSecretCount: 10
  rackLabel: esnode/rack
  # Holds authority.crt, operator.crt and operator.key. Needed only for `budgets` or `site`.
  operatorSecret: esnode-operator

# Example: {r01: {power: 20kW, nodes: 4, peak: 25kW, static: {switch: 400W}}}.
# `nodes` slots are reserved, and joining nodes take them. `power` and `peak` are upper bounds: a
# higher budget is lowered, but one that someone has lowered is never raised.
# With redundant feeds, add `fallback: 16kW, feeds: [pdu-a, pdu-b]`. A fallback is never raised or removed.
# Until it knows its budget, a node holds its lowest limits (power_budget_racks).
budgets: {}

# In place of `budgets`, a site file with breakers, phases, rows and feeds: `--set-file site=site.toml`.
# Each rack needs `nodes`, and the key must come from `esnode cluster kubernetes secrets --site-key`.
site: null

# Keeps GPU pods from running on a node whose cap is not in force.
gate:
  # true, false, or "auto": on with `budgets` or `site`.
  enabled: auto
  # On the node while its gate is closed. Also register new nodes with it.
  taint: esnode.io/power-gate
  # Adds an init container that waits for the gate to GPU pods, if the cluster serves
  # MutatingAdmissionPolicy. Only that container holds a pod after a reboot.
  inject: true
  # Renders that policy without detection, which `helm template` cannot do:
  # admissionregistration.k8s.io/v1beta1 (Kubernetes 1.34) or admissionregistration.k8s.io/v1.
  injectionApi: ""
  # Rejects GPU pods that lack the init container.
  require: false
  # The namespaces that `inject` and `require` apply to; by default, all.
  namespaceSelector: {}
  # The init container's image; by default, the agent's. From Kubernetes 1.35, each GPU pod must be
  # allowed to pull it, even if the node has it.
  image: ""
  # Added to each GPU pod. The Secrets must exist in the pod's namespace. Example: [{name: registry}]
  imagePullSecrets: []
  # 1337 bypasses the redirection of Istio's CNI plugin.
  runAsUser: 65534
  # Of the init container. Equal requests and limits keep a pod's Guaranteed class.
  resources:
    requests: {cpu: 500m, memory: 128Mi}
    limits: {cpu: 500m, memory: 128Mi}

scheduler:
  # "observe", "enforce" or "off". Enforce taints unhealthy nodes and evicts pods that opted in.
  mode: observe
  # Keeps the write permissions after leaving enforce, so that the agents can remove their taints.
  keepWriteAccess: false
  # Power priority from 0 (highest) to 3. Example: {"priorityclass:production": 0}
  priorities: {}
  # Pods that may be evicted without an annotation. Example: ["namespace:batch"]
  migrate: []

# The node's identity and power ledger. Must be on a local disk.
state:
  hostPath: /var/lib/esnode
  # The budget marker, which keeps the node capped if hostPath is lost. Best on the root disk.
  markerHostPath: /var/lib/esnode-budget
# Enables local history in this host directory.
tsdb:
  hostPath: ""
kubeletDir: /var/lib/kubelet

config:
  orchestrator:
    allowPublic: false
    token: ""  # stored in a Secret; enables control over TCP
  # False or accepted faults, on every node: ["hardware_degraded:FAN3", "gpu_fault:GPU-UUID"].
  ignoreConditions: []
  # Further lines of esnode.toml.
  extra: ""
extraEnv: []
# An existing Secret with the meters' passwords and certificates, mounted at /etc/esnode-meters.
meterSecret: ""

podMonitor:
  enabled: false
  interval: 15s
  labels: {}

# By default "nvidia" if the cluster has that RuntimeClass, which `helm template` cannot see.
# "none" selects the default container runtime.
runtimeClassName: ""
# A host directory with libnvidia-ml.so.1, if no container runtime mounts the library. By default
# /home/kubernetes/bin/nvidia/lib64 on GKE, which `helm template` cannot see. "none" turns that off.
driverLibraryDir: ""
# Of the agents. With the GPU Operator's NRI plugin:
# {nvidia.cdi.k8s.io/container.agent: management.nvidia.com/gpu=all}
podAnnotations: {}
priorityClassName: system-node-critical
# GKE admits pods of that class only in a namespace with a quota for it.
priorityClassQuota: true
# Opening GPUs and writing power limits need a privileged container.
securityContext:
  privileged: true
  runAsUser: 0
  readOnlyRootFilesystem: true
# No CPU limit: throttling would delay lowering a cap.
resources:
  requests: {cpu: 100m, memory: 192Mi}
# With `budgets` and neither a further selector nor an affinity, agents run only on nodes that have
# the rack label, nvidia.com/gpu.present or cloud.google.com/gke-accelerator.
nodeSelector:
  kubernetes.io/os: linux
affinity: {}
# A tainted node still draws power.
tolerations:
  - operator: Exists

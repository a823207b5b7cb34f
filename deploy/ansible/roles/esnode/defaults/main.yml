# Required: esnode_cluster, and esnode_rack for each host.

# Power budgets by rack, such as {r01: 20kW}. Budgets of other racks are left unchanged.
# A budget or peak that was lowered, here or by hand, is raised only by `esnode power budget set`.
# Nodes of these racks hold their lowest limits until they know the budget (power_budget_racks).
esnode_budgets: {}
# Peaks of those budgets, such as {r01: 25kW}. A budget without an entry loses its peak.
esnode_peaks: {}
# Limits for a lost feed, such as {r01: {fallback: 16kW, feeds: [pdu-a, pdu-b]}}. Never raised or removed.
esnode_fallbacks: {}
# In place of these three: the path of a site file, with rows and feeds, on the control machine.
esnode_site_file: ""
# The output of deploy/build.sh: a directory on the control machine, or its URL.
esnode_source: "{{ playbook_dir }}/../../dist"
# Required if the source has several versions.
esnode_version: ""
# The content of /etc/esnode/esnode.toml, which every user can read.
esnode_config: {}
# A host's false or accepted faults, such as ["hardware_degraded:FAN3"]. They are added to
# ignore_conditions in esnode_config.
esnode_ignore_conditions: []
# Environment variables that only root can read, such as ESNODE_ORCHESTRATOR_TOKEN.
esnode_secrets: {}
# systemd drop-ins: control (run users' jobs), kubernetes (query the kubelet).
esnode_drop_ins: []
# Existing accounts that may submit jobs, and operate their own (the group esnode-users).
esnode_job_users: []
# Hold slurmd and kubelet at boot until the power cap is in force.
esnode_gate: false
esnode_node_name: "{{ inventory_hostname | lower }}"
# The slot of a node that is added to an existing budget; created if missing.
esnode_slot: "{{ esnode_node_name }}"
# How many hosts of each rack renew its nodes' certificates; 0 for none.
esnode_issuers: 2
# The node that creates the cluster and stores the operator keys. Back up that directory.
esnode_operator_host: "{{ (groups['esnode'] | default(ansible_play_hosts_all))[0] }}"
esnode_operator_dir: /root/.config/esnode/{{ esnode_cluster }}
# Attempts of each health check, two seconds apart.
esnode_retries: 60

esnode_bin: /usr/local/bin/esnode
esnode_keys: --operator-dir {{ esnode_operator_dir | quote }}
esnode_arch: "{{ 'arm64' if ansible_facts.architecture == 'aarch64' else 'amd64' }}"
esnode_hosts: "{{ ansible_play_hosts | map('extract', hostvars) | map(attribute='esnode_host') | list }}"
esnode_rack_hosts: "{{ esnode_hosts | selectattr('rack', '==', esnode_host.rack) | list }}"
esnode_is_first_in_rack: "{{ esnode_rack_hosts[0].name == inventory_hostname }}"
esnode_budget_racks: >-
  {{ lookup('file', esnode_site_file) | esnode_site_racks(esnode_site_file) if esnode_site_file
  else esnode_budgets | map('lower') | list }}
esnode_site_copy: /etc/esnode/site{{ esnode_site_file | splitext | last }}

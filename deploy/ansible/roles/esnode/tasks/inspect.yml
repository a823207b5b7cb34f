- name: Check the required variables
  ansible.builtin.assert:
    that:
      - esnode_cluster is defined and esnode_rack is defined
      - esnode_drop_ins is subset(['control', 'kubernetes'])
    fail_msg: Set esnode_cluster and esnode_rack. esnode_drop_ins may contain control and kubernetes.
    quiet: true

- name: Check that the budgets have one source
  ansible.builtin.assert:
    that: esnode_site_file == '' or esnode_budgets == {}
    fail_msg: Set esnode_site_file or esnode_budgets, not both.
    quiet: true
  run_once: true

- name: Check that every fallback belongs to a budget
  vars:
    unknown: "{{ esnode_fallbacks | list | difference(esnode_budgets | list) }}"
  ansible.builtin.assert:
    that: unknown == []
    fail_msg: "esnode_fallbacks names {{ unknown | join(', ') }}, but esnode_budgets does not."
    quiet: true
  run_once: true

- name: Check that every peak belongs to a budget
  vars:
    unknown: "{{ esnode_peaks | list | difference(esnode_budgets | list) }}"
  ansible.builtin.assert:
    that: unknown == []
    fail_msg: "esnode_peaks names {{ unknown | join(', ') }}, but esnode_budgets does not."
    quiet: true
  run_once: true

- name: Check that every budget belongs to a rack
  vars:
    racks: "{{ hostvars.values() | selectattr('esnode_rack', 'defined') | map(attribute='esnode_rack') | list }}"
    source: "{{ esnode_site_file or 'esnode_budgets' }}"
    unknown: "{{ esnode_budget_racks | difference((racks + [esnode_rack]) | map('lower') | list) }}"
  ansible.builtin.assert:
    that: unknown == []
    fail_msg: "{{ source }} names {{ unknown | join(', ') }}, but no host has that esnode_rack."
    quiet: true
  run_once: true

- name: Find the archive
  vars:
    sums: "{{ query('url' if '://' in esnode_source else 'file', esnode_source ~ '/SHA256SUMS') | join(' ') }}"
    version: "{{ esnode_version | string | regex_escape or '[^ /]+' }}"
  ansible.builtin.set_fact:
    esnode_archives: >-
      {{ sums | regex_findall('([0-9a-f]{64}) +(esnode-' ~ version ~ '-linux-' ~ esnode_arch ~ '.tar.gz)') }}

- name: Check that exactly one archive matches
  ansible.builtin.assert:
    that: esnode_archives | length == 1
    fail_msg: >-
      {{ esnode_source }}/SHA256SUMS lists {{ esnode_archives | length }} matching archives for
      {{ esnode_arch }}. Check esnode_source and esnode_version.
    quiet: true

- name: Read the checksum of the installed archive
  ansible.builtin.command: cat /usr/lib/esnode/.installed-archive
  register: esnode_installed
  changed_when: false
  failed_when: false
  check_mode: false

- name: Look for a node identity
  ansible.builtin.stat: {path: /var/lib/esnode/identity/node.crt}
  register: esnode_identity

- name: Summarize the host
  ansible.builtin.set_fact:
    esnode_host:
      name: "{{ inventory_hostname }}"
      node: "{{ esnode_node_name }}"
      rack: "{{ esnode_rack | lower }}"
      is_installed: "{{ esnode_installed.rc == 0 }}"
      is_current: "{{ esnode_installed.stdout == esnode_archives[0][0] ~ ' service=true' }}"
      is_member: "{{ esnode_identity.stat.exists }}"

- name: Assign the host to a wave
  ansible.builtin.set_fact:
    esnode_own_wave: >-
      {{ esnode_rack_hosts.index(esnode_host) + 1 if esnode_host.is_installed or esnode_host.is_member else 0 }}

- name: Set the budget
  vars:
    entry: "{{ esnode_fallbacks[esnode_rack] | default({}) }}"
  ansible.builtin.command: >-
    {{ esnode_bin }} power budget set {{ esnode_host.rack | quote }} {{ esnode_budgets[esnode_rack] | quote }}
    {{ '--peak ' ~ esnode_peaks[esnode_rack] | quote if esnode_rack in esnode_peaks else '' }}
    {{ '--fallback ' ~ entry.fallback | quote ~ ' --feeds ' ~ [entry.feeds] | flatten | join(',') | quote if entry else '' }}
    --if-changed --keep-cut --min-nodes {{ esnode_rack_hosts | length }} --wait 0s --yes --json {{ esnode_keys }}
  delegate_to: "{{ esnode_operator_host }}"
  when: esnode_is_first_in_rack and esnode_rack in esnode_budgets
  throttle: 1  # concurrent signatures would fork the operator log
  register: esnode_budget
  until: esnode_budget.rc != 1
  retries: 5
  delay: 2
  changed_when: esnode_budget.rc == 0 and (esnode_budget.stdout | from_json).accepted

- name: Report a budget that someone has lowered
  ansible.builtin.debug: {msg: "{{ esnode_budget.stderr }}"}
  when: "'is not raised automatically' in esnode_budget.stderr | default('')"

- name: Read the slots of the budget
  ansible.builtin.command: "{{ esnode_bin }} power status --json"
  register: esnode_power
  until: esnode_power is not failed
  failed_when: esnode_power.stdout == '' or (esnode_power.stdout | from_json).currencies == []
  retries: "{{ esnode_retries }}"
  delay: 2
  changed_when: false

# Only a node in the budget can add another, so that node gets the signing key for the duration.
- name: Add new nodes to the budget
  vars:
    domains: "{{ (esnode_power.stdout | from_json).currencies }}"
    slots: "{{ (domains | selectattr('currency', '==', 'rack:' ~ esnode_host.rack) | first).slots }}"
    members: "{{ slots | rejectattr('is_static') | map(attribute='node') | list }}"
    signer: "{{ esnode_rack_hosts | selectattr('node', 'in', members) | map(attribute='name') | first }}"
    node: "{{ esnode_certificate.stdout | from_json }}"
    keys: /run/esnode-operator-{{ node.id }}
  when: node.id not in slots | map(attribute='node_id')
  block:
    - name: Read the operator key
      ansible.builtin.slurp: {src: "{{ esnode_operator_dir }}/{{ item }}"}
      loop: [authority.crt, operator.crt, operator.key]
      delegate_to: "{{ esnode_operator_host }}"
      register: esnode_key_files
      no_log: true

    - name: Create a private directory in memory
      ansible.builtin.file: {path: "{{ keys }}", state: directory, mode: "0700"}
      delegate_to: "{{ signer | default(esnode_operator_host) }}"

    - name: Copy the operator key
      ansible.builtin.copy:
        content: "{{ item.content | b64decode }}"
        dest: "{{ keys }}/{{ item.item }}"
        mode: "0600"
      loop: "{{ esnode_key_files.results }}"
      delegate_to: "{{ signer | default(esnode_operator_host) }}"
      no_log: true

    - name: Give the node a slot
      ansible.builtin.command: >-
        {{ esnode_bin }} power join {{ node.name | quote }} --slot {{ esnode_slot | quote }} --wait 0s --yes --operator-dir {{ keys }}
      delegate_to: "{{ signer | default(esnode_operator_host) }}"
      throttle: 1
      register: esnode_slot_result
      until: esnode_slot_result.rc != 1
      retries: 5
      delay: 2
  always:
    - name: Remove the copy of the operator key
      ansible.builtin.file: {path: "{{ keys }}", state: absent}
      delegate_to: "{{ signer | default(esnode_operator_host) }}"

- name: Wait until the budget is enforced
  ansible.builtin.command: "{{ esnode_bin }} power status"
  register: esnode_enforced
  until: esnode_enforced.rc == 0
  retries: "{{ esnode_retries }}"
  delay: 2
  changed_when: false

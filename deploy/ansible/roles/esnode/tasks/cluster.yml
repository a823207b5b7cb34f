- name: Look for the operator keys
  ansible.builtin.stat: {path: "{{ esnode_operator_dir }}/operator.key", get_checksum: false}
  register: esnode_operator_key
  delegate_to: "{{ esnode_operator_host }}"
  run_once: true

- name: Refuse to create a second cluster
  ansible.builtin.assert:
    that: esnode_operator_key.stat.exists or not esnode_host.is_member
    fail_msg: >-
      {{ inventory_hostname }} is already in a cluster, but {{ esnode_operator_host }} has no keys in
      {{ esnode_operator_dir }}. Restore the keys on a member, and set esnode_operator_host to that member.
    quiet: true

- name: Create the cluster
  ansible.builtin.command: >-
    {{ esnode_bin }} cluster init {{ esnode_cluster | quote }} {{ esnode_keys }}
    --rack {{ esnode_host.rack | quote }} --name {{ esnode_host.node | quote }}
  when: inventory_hostname == esnode_operator_host and not esnode_host.is_member

- name: Join the other nodes
  when: inventory_hostname != esnode_operator_host and not esnode_host.is_member
  block:
    - name: Create a single-use invite
      ansible.builtin.command: >-
        {{ esnode_bin }} cluster invite --rack {{ esnode_host.rack | quote }} --uses 1 --ttl 1h {{ esnode_keys }}
      delegate_to: "{{ esnode_operator_host }}"
      register: esnode_invite
      failed_when: false
      no_log: true

    - name: Check the invite
      ansible.builtin.assert:
        that: esnode_invite.rc == 0
        fail_msg: "{{ esnode_invite.stderr }}"
        quiet: true

    - name: Join the cluster
      ansible.builtin.command:
        cmd: "{{ esnode_bin }} cluster join --name {{ esnode_host.node | quote }}"
        stdin: "{{ esnode_invite.stdout }}"
      register: esnode_join
      failed_when: false
      no_log: true

    - name: Check that the node was admitted
      ansible.builtin.assert:
        that: esnode_join.rc == 0
        fail_msg: "{{ esnode_join.stdout }} {{ esnode_join.stderr }}"
        quiet: true

- name: Check that the node's certificate names its rack
  ansible.builtin.command: "{{ esnode_bin }} cluster show-certificate --json"
  register: esnode_certificate
  changed_when: false
  failed_when: esnode_certificate.rc != 0 or (esnode_certificate.stdout | from_json).rack != esnode_host.rack

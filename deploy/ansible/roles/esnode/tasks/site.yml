- name: Apply the site file on the operator host
  delegate_to: "{{ esnode_operator_host }}"
  run_once: true
  block:
    - name: Copy the site file
      ansible.builtin.copy: {src: "{{ esnode_site_file }}", dest: "{{ esnode_site_copy }}", mode: "0644"}

    # A rack whose nodes have only just joined may not be known yet.
    - name: Plan the site file
      ansible.builtin.command: "{{ esnode_bin }} power site plan {{ esnode_site_copy | quote }} --json {{ esnode_keys }}"
      register: esnode_site_plan
      until: esnode_site_plan.rc == 0
      retries: 5
      delay: 2
      changed_when: false

    - name: Report the changes, and the budgets that someone has lowered
      vars:
        plan: "{{ esnode_site_plan.stdout | from_json }}"
      ansible.builtin.debug: {msg: "{{ plan.steps | map(attribute='line') | list + plan.warnings }}"}
      when: plan.steps + plan.warnings != []

    # A new node may need a raised budget for its slot, and until it has one, apply exits with 1.
    - name: Sign the changes
      ansible.builtin.command: "{{ esnode_bin }} power site apply {{ esnode_site_copy | quote }} --yes --wait 30s {{ esnode_keys }}"
      when: (esnode_site_plan.stdout | from_json).steps != []
      register: esnode_site_result
      failed_when: esnode_site_result.rc not in [0, 1]
      changed_when: true

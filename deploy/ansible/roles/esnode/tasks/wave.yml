# Every host includes this file, so that all hosts wait for each wave to finish.
- name: Update the hosts of this wave
  when: esnode_own_wave == esnode_wave
  block:
    - name: Create the directories
      ansible.builtin.file: {path: "{{ item }}", state: directory, mode: "0755"}
      loop: [/etc/esnode, /etc/systemd/system/esnode.service.d]

    - name: Write the configuration
      ansible.builtin.template:
        src: esnode.toml.j2
        dest: /etc/esnode/esnode.toml
        mode: "0644"
        # An older version would reject the settings of a newer one.
        validate: "{{ esnode_bin ~ ' --config %s config show' if esnode_host.is_current else omit }}"
      register: esnode_settings

    - name: Write the secrets
      ansible.builtin.template: {src: esnode.env.j2, dest: /etc/esnode/esnode.env, mode: "0600"}
      register: esnode_environment
      no_log: true

    - name: Write the drop-ins
      ansible.builtin.copy:
        content: |
          # Managed by Ansible (esnode_drop_ins).
          {% for name in esnode_drop_ins | sort %}
          {{ lookup('file', name ~ '.conf') }}
          {% endfor %}
        dest: /etc/systemd/system/esnode.service.d/ansible.conf
        mode: "0644"
      register: esnode_unit

    - name: Keep the shared memory of jobs whose user logs out
      when: "'control' in esnode_drop_ins"
      block:
        - name: Create the directory of logind's drop-ins
          ansible.builtin.file: {path: /etc/systemd/logind.conf.d, state: directory, mode: "0755"}

        - name: Write logind's drop-in
          ansible.builtin.copy:
            content: "[Login]\nRemoveIPC=no\n"
            dest: /etc/systemd/logind.conf.d/60-esnode.conf
            mode: "0644"
          register: esnode_logind

        - name: Reload logind, if it runs
          ansible.builtin.command: systemctl kill --signal=HUP systemd-logind.service
          when: esnode_logind is changed
          changed_when: true
          failed_when: false

    - name: Install the archive
      ansible.builtin.import_tasks: install.yml
      when: not esnode_host.is_current

    - name: Start the agent, or restart it with new settings
      vars:
        is_reconfigured: "{{ esnode_settings is changed or esnode_environment is changed or esnode_unit is changed }}"
      ansible.builtin.systemd_service:
        name: esnode
        enabled: true
        daemon_reload: "{{ esnode_unit is changed }}"
        state: "{{ 'restarted' if esnode_host.is_current and is_reconfigured else 'started' }}"
      when: esnode_host.is_installed or not ansible_check_mode

    - name: Wait until the agent responds and reaches its cluster
      ansible.builtin.command: "{{ esnode_bin }} cluster status --fail-on none"
      register: esnode_status
      until: esnode_status is not failed
      # Exit code 2: not in a cluster.
      failed_when: esnode_status.rc != (0 if esnode_host.is_member else 2)
      retries: "{{ esnode_retries }}"
      delay: 2
      changed_when: false
      when: not ansible_check_mode

    - name: Wait until the power cap is in force
      ansible.builtin.command: "{{ esnode_bin }} power status --json"
      register: esnode_power
      vars:
        power: "{{ esnode_power.stdout | from_json }}"
      until: esnode_power is not failed
      # A node that is parked, or waits for its first budget, enforces its lowest cap.
      failed_when: >-
        esnode_power.stdout == '' or not (power.gate.is_open or power.state == 'parked'
        or (power.currencies == [] and 'power_budget_racks' in power.gate.reason))
      retries: "{{ esnode_retries }}"
      delay: 2
      changed_when: false
      when: not ansible_check_mode

    # Under a budget, an agent answers a mistake by running with its last valid settings.
    - name: Check that the agent has accepted its settings
      ansible.builtin.command: "{{ esnode_bin }} status --json"
      register: esnode_health
      failed_when: >-
        (esnode_health.stdout | from_json).conditions
        | selectattr('kind', '==', 'service_unavailable')
        | selectattr('subject', '==', 'configuration') | list | length > 0
      changed_when: false
      when: not ansible_check_mode

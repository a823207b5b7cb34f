- name: Copy the archive
  ansible.builtin.copy:
    src: "{{ esnode_source }}/{{ esnode_archives[0][1] }}"
    dest: /var/cache/esnode.tar.gz
    mode: "0644"
  when: "'://' not in esnode_source"

- name: Verify and install the archive
  vars:
    archive: "{{ esnode_source ~ '/' ~ esnode_archives[0][1] if '://' in esnode_source else '/var/cache/esnode.tar.gz' }}"
  ansible.builtin.script: install.sh --sha256 {{ esnode_archives[0][0] }} {{ archive | quote }}

- name: Remove the archive
  ansible.builtin.file: {path: /var/cache/esnode.tar.gz, state: absent}

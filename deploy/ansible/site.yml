# ansible-playbook -i inventory.yml deploy/ansible/site.yml
- name: Deploy esnode
  hosts: esnode
  become: true
  gather_subset: [min]
  # A rolling upgrade must stop at the first node that does not recover.
  any_errors_fatal: true
  roles: [esnode]

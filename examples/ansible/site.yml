- name: Set up a woodward site
  hosts: all
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles: [woodward]

- name: Set up a woodward site
  hosts: all
  become: true
  gather_facts: false
  roles: [woodward]

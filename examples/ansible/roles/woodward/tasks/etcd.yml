- name: Install etcd without starting it
  ansible.builtin.apt:
    name: [etcd-server, etcd-client]
    policy_rc_d: 101

- name: Look up the version of etcd
  ansible.builtin.command: etcd --version
  register: woodward_etcd_version
  changed_when: false
  check_mode: false

- name: Require etcd 3.4 or later
  ansible.builtin.assert:
    that: woodward_etcd_version.stdout.split()[2] is version('3.4', '>=')
    fail_msg: "cannot use {{ woodward_etcd_version.stdout_lines[0] }}: woodward needs 3.4, as in Debian 12 and Ubuntu 24.04"
    quiet: true

- name: Copy etcd's certificates
  ansible.builtin.copy:
    src: "{{ woodward_secrets }}/{{ item }}"
    dest: /etc/etcd/tls/
    owner: root
    group: etcd
    mode: "0640"
    directory_mode: "0750"
  loop: [ca.pem, "{{ inventory_hostname }}.pem", "{{ inventory_hostname }}.key"]
  diff: false

- name: Configure etcd
  ansible.builtin.template:
    src: etcd.j2
    dest: /etc/default/etcd
    mode: "0644"

- name: Look for etcd's data
  ansible.builtin.stat:
    path: /var/lib/etcd/{{ woodward_cluster }}/member/wal
  register: woodward_etcd_data

# Empty members must not create a second cluster while a member that cannot be reached may have the site's data.
- name: Add new and replaced members to the running cluster
  ansible.builtin.script: etcd-member join {{ '--may-create' if are_all_empty | bool or woodward_etcd_marker is not file else '' }}
  vars:
    are_all_empty: >-
      {{ groups.woodward_etcd | map('extract', hostvars) | selectattr('woodward_etcd_data.stat', 'defined')
         | rejectattr('woodward_etcd_data.stat.exists') | list | length == groups.woodward_etcd | length }}
  throttle: 1
  register: woodward_etcd_join
  changed_when: "'changed' in woodward_etcd_join.stdout_lines | default([])"

# The start of a member completes only when there is a quorum.
- name: Start etcd
  ansible.builtin.systemd:
    name: etcd
    state: started
    enabled: true
    no_block: true

- name: Restart members with changed settings, one at a time
  ansible.builtin.script: etcd-member restart
  throttle: 1
  register: woodward_etcd_restart
  changed_when: "'changed' in woodward_etcd_restart.stdout_lines | default([])"

- name: Wait for a quorum
  ansible.builtin.command:
    cmd: >-
      etcdctl --endpoints https://{{ woodward_address }}:2379 --cacert ca.pem
      --cert {{ inventory_hostname }}.pem --key {{ inventory_hostname }}.key endpoint health
    chdir: /etc/etcd/tls
  environment:
    ETCDCTL_API: "3"
  register: woodward_etcd_health
  until: woodward_etcd_health is success
  retries: 30
  delay: 2
  changed_when: false

- name: Record on the control node that the cluster exists
  ansible.builtin.copy:
    content: "The etcd cluster of this site has been created.\n"
    dest: "{{ woodward_etcd_marker }}"
    mode: "0600"
  delegate_to: localhost
  become: false
  when: woodward_etcd_marker is not file

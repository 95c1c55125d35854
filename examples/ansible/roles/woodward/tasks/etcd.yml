- name: Install etcd without starting it
  ansible.builtin.apt:
    name: [etcd-server, etcd-client]
    policy_rc_d: 101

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
  register: woodward_etcd_certificates

- name: Configure etcd
  ansible.builtin.template:
    src: etcd.j2
    dest: /etc/default/etcd
    mode: "0644"
  register: woodward_etcd_settings

# The start of a member completes only when there is a quorum.
- name: Start etcd
  ansible.builtin.systemd:
    name: etcd
    state: started
    enabled: true
    no_block: true
  register: woodward_etcd_unit

- name: Restart running members one at a time
  ansible.builtin.systemd:
    name: etcd
    state: restarted
  throttle: 1
  when:
    - woodward_etcd_certificates is changed or woodward_etcd_settings is changed
    - woodward_etcd_unit.status.ActiveState == "active"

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

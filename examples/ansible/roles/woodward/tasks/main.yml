- name: Create the certificates and the failsafe key on the control node
  ansible.builtin.command:
    argv: >-
      {{ ['sh', '-ec', script, 'sh', role_path ~ '/files/etcd-access', woodward_secrets]
         + woodward_members | map('join', '=') | list }}
  vars:
    script: |
      umask 077
      mkdir -p "$2"
      before=$(ls "$2")
      [ -e "$2/failsafe.key" ] || openssl rand -hex -out "$2/failsafe.key" 32
      access=$1
      shift
      sh "$access" certificates "$@"
      [ "$(ls "$1")" = "$before" ] || echo created
  register: woodward_created
  changed_when: "'created' in woodward_created.stdout"
  delegate_to: localhost
  become: false
  run_once: true

- name: Set up etcd
  ansible.builtin.import_tasks: etcd.yml
  when: inventory_hostname in groups.woodward_etcd

- name: Set up woodward
  ansible.builtin.import_tasks: woodward.yml

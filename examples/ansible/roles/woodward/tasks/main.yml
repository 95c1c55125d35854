- name: Create the certificates and the failsafe key on the control node
  ansible.builtin.command:
    argv: "{{ ['sh', '-ec', script, 'sh', role_path ~ '/files/etcd-access', woodward_secrets] + woodward_member_text.split() }}"
  vars:
    script: |
      access=$1 secrets=$2
      shift 2
      umask 077
      mkdir -p "$secrets"
      # A member that has a new address needs a new certificate.
      for member in "$@"; do
        file=$secrets/${member%%=*}
        if [ -e "$file.pem" ] && openssl x509 -in "$file.pem" -noout -checkip "${member#*=}" | grep -q NOT; then
          mv "$file.pem" "$file.pem.old"
          mv "$file.key" "$file.key.old"
        fi
      done
      before=$(ls "$secrets")
      [ -e "$secrets/failsafe.key" ] || openssl rand -hex -out "$secrets/failsafe.key" 32
      sh "$access" certificates "$secrets" "$@"
      [ "$(ls "$secrets")" = "$before" ] || echo created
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

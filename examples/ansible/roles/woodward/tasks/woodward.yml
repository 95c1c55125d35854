- name: Copy the package
  ansible.builtin.copy:
    src: "{{ woodward_package }}"
    dest: /var/cache/woodward.deb
    mode: "0644"

# The package switches a running daemon to the new program without stopping its services.
- name: Install the package
  ansible.builtin.apt:
    deb: /var/cache/woodward.deb

- name: Copy the client certificate and the failsafe key
  ansible.builtin.copy:
    src: "{{ woodward_secrets }}/{{ item }}"
    dest: /etc/woodward/secrets/
    mode: "0600"
    directory_mode: "0700"
  loop: "{{ ['ca.pem', 'woodward.pem', 'woodward.key'] + (['failsafe.key'] if woodward_failsafe | bool else []) }}"
  diff: false

- name: Write the settings
  ansible.builtin.template:
    src: woodward.toml.j2
    dest: /etc/woodward/woodward.toml
    mode: "0644"
    validate: env WOODWARD_SETTINGS=%s woodward settings

- name: Run the trees of this host
  when: woodward_own_trees is directory
  block:
    - name: Look for installed trees
      ansible.builtin.find:
        paths: /etc/woodward/trees
      register: woodward_installed

    # Later versions are rolled out with `woodward apply -H`, and this role must not undo a rollout or a rollback.
    - name: Copy the first version of the trees
      ansible.builtin.copy:
        src: "{{ woodward_own_trees }}/"
        dest: /etc/woodward/trees/
        mode: preserve
      when: woodward_installed.matched == 0

    # The start of a tree may wait for a service on another host.
    - name: Start woodward
      ansible.builtin.systemd:
        name: woodward
        state: started
        enabled: true
        no_block: true
      register: woodward_unit

    # The host stores the checksum, so the next run catches up if this one loses the host after it has written the files.
    - name: Make running daemons read the new settings, one at a time
      ansible.builtin.shell:
        cmd: |
          set -e
          checksum=$(cat woodward.toml secrets/* | sha256sum)
          if grep -qsxF "$checksum" secrets/.loaded; then exit; fi
          case {{ woodward_unit.status.ActiveState | default("inactive") }} in active | activating) woodward upgrade ;; esac
          echo "$checksum" >secrets/.loaded
          echo changed
        chdir: /etc/woodward
      throttle: 1
      register: woodward_reread
      changed_when: "'changed' in woodward_reread.stdout_lines | default([])"

    - name: Wait for the daemon
      ansible.builtin.command: woodward status
      register: woodward_status
      until: woodward_status is success
      retries: 30
      delay: 2
      changed_when: false

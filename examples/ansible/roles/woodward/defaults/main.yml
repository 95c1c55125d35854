# The .deb package on the control node, as `make packages` builds it.
woodward_package: "{{ undef(hint='Set woodward_package to the path of the .deb file') }}"
woodward_cluster: woodward
# The IPv4 address at which the other hosts reach this one.
woodward_address: "{{ ansible_host }}"
# A directory on the control node with a subdirectory for each host that runs trees.
woodward_trees: "{{ inventory_dir }}/trees"
# A directory on the control node for the certificates and the failsafe key. The first run creates them.
woodward_secrets: "{{ inventory_dir }}/secrets"
# Whether this host is a node of a failover group with `failsafe = true`.
woodward_failsafe: false
woodward_failsafe_port: 7421
# The inventory groups that -H can select.
woodward_host_groups: []
# Further keys of woodward.toml, such as mail_to.
woodward_settings: {}

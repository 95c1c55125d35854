# The name and the address of each etcd member. Role defaults are not in hostvars, so the default is repeated here.
woodward_members: >-
  [{% for name in groups.woodward_etcd %}
  ["{{ name }}", "{{ hostvars[name].woodward_address | default(hostvars[name].ansible_host) }}"],
  {% endfor %}]
woodward_own_trees: "{{ woodward_trees }}/{{ inventory_hostname }}"

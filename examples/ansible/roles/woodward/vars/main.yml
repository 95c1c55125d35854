# NAME=ADDRESS for each etcd member. Role defaults are not in hostvars, so the default address is repeated here.
woodward_member_text: >-
  {% for name in groups.woodward_etcd %}
  {{ name }}={{ hostvars[name].woodward_address | default(hostvars[name].ansible_host) }}
  {% endfor %}
woodward_members: "{{ woodward_member_text.split() | map('split', '=') | list }}"
woodward_own_trees: "{{ woodward_trees }}/{{ inventory_hostname }}"
# This file on the control node records that the site's etcd cluster has had a quorum.
woodward_etcd_marker: "{{ woodward_secrets }}/{{ woodward_cluster }}.created"

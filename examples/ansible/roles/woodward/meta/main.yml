galaxy_info:
  description: Installs woodward, etcd and the trees of a site
  min_ansible_version: "2.14"

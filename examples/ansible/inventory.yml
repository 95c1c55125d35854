all:
  vars:
    woodward_host_groups: [central, antennas]
  children:
    central:
      hosts:
        gas01: { ansible_host: 10.0.0.1 }
        gas02: { ansible_host: 10.0.0.2 }
      vars:
        woodward_failsafe: true
    antennas:
      hosts:
        dv01: { ansible_host: 10.0.0.101 }
    woodward_etcd:
      hosts:
        gas01:
        gas02:
        console: { ansible_host: 10.0.0.3 }

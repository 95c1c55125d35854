# Alerts for woodward. `critical` needs immediate action; `warning` can wait for working hours.
groups:
  - name: woodward
    rules:
      - alert: WoodwardAway
        expr: up{job="woodward"} == 0 or woodward_up == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No daemon responds on {{ $labels.instance }}
          description: "woodward has exited or hangs, so no service is supervised. On the host: woodward status"

      - alert: WoodwardSilent
        expr: woodward_silent > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} of the daemons on {{ $labels.instance }} do not respond"
          description: "The state of their trees is unknown. On the host: woodward status"

      - alert: WoodwardTreeFailed
        # The path of a tree has no slash. The series remains after the tree's daemon has exited.
        # A failover group that gave up here is left out once another node runs it.
        expr: >-
          woodward_condition{condition="failed", path!~".*/.*"} == 1
          unless on (instance, tree) label_replace(woodward_cluster_group_up == 1, "tree", "$1", "group", "(.*)")
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.tree }} gave up and all its services are down"
          description: "woodward why {{ $labels.tree }}"

      - alert: WoodwardFailed
        # A failed tree and a parked service have alerts of their own.
        expr: >-
          woodward_condition{condition="failed", path=~".*/.*"} == 1
          unless on (instance, tree) woodward_condition{condition="failed", path!~".*/.*"}
          unless on (instance, path) woodward_state{state="parked"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.path }} is down and will not be restarted"
          description: "woodward why {{ $labels.path }}"

      - alert: WoodwardParked
        # A service with `retry_after` is not parked during a retry, which must not resolve the alert.
        expr: >-
          max_over_time(woodward_state{state="parked"}[5m]) == 1
          unless on (instance, path) woodward_condition{condition="stopped"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.path }} exceeded its restart limit and is parked"
          description: "woodward why {{ $labels.path }}, then woodward start {{ $labels.path }}"

      - alert: WoodwardDown
        # A stopped service is down on purpose, and a failed service has been reported already.
        expr: >-
          woodward_child_up == 0
          unless on (instance, path) woodward_condition{condition=~"stopped|failed"}
          unless on (instance, path) woodward_state{state=~"stopped|parked"}
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.path }} does not come up"
          description: "woodward why {{ $labels.path }}"

      - alert: WoodwardRestartsOften
        expr: sum by (instance, path) (increase(woodward_restarts_total{reason!~"manual|apply|sibling"}[30m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.path }} was restarted {{ $value | humanize }} times in half an hour"
          description: "woodward why {{ $labels.path }}"

      - alert: WoodwardLimitNear
        expr: woodward_restart_intensity > 0 and woodward_restarts_in_period >= woodward_restart_intensity
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.path }} will give up at the next crash"
          description: "woodward why {{ $labels.path }}"

      - alert: WoodwardUnhealthy
        # `increase` extrapolates, so two misses count as slightly more than 2.
        expr: increase(woodward_child_health_checks_total{result="missed"}[10m]) >= 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.path }} repeatedly fails its health check"
          description: "woodward status {{ $labels.path }}"

      - alert: WoodwardMemoryNearLimit
        expr: woodward_child_memory_bytes / woodward_child_memory_limit_bytes > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.path }} uses {{ $value | humanizePercentage }} of its memory limit"

      - alert: WoodwardLinesDropped
        expr: increase(woodward_child_dropped_lines_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.path }} is losing lines of output"
          description: "Check log_rate_limit in its tree file, and whether the disk is full."

      - alert: WoodwardAlertChannelDown
        expr: woodward_alert_channel_up == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "woodward on {{ $labels.instance }} cannot deliver alerts through {{ $labels.channel }}"
          description: "woodward test-alert"

      - alert: WoodwardHeldForLong
        expr: woodward_held == 1
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.path }} has been held for a day"
          description: "woodward release {{ $labels.path }}"

  - name: woodward-cluster
    rules:
      - alert: WoodwardGroupDown
        # Every node reports this for the whole cluster.
        expr: max by (cluster, group) (woodward_cluster_group_up) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }} is not up on any node"
          description: "woodward cluster why {{ $labels.group }}"

      - alert: WoodwardGroupDegraded
        expr: max by (cluster, group) (woodward_cluster_group_condition{condition="degraded"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A service of {{ $labels.group }} is down or failing"
          description: "woodward cluster status"

      - alert: WoodwardNodeDown
        expr: max by (cluster, node) (woodward_cluster_node_up) == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: No heartbeat from {{ $labels.node }}

      - alert: WoodwardStoreMemberDown
        expr: max by (cluster, member) (woodward_cluster_store_up) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "etcd member {{ $labels.member }} is unavailable"

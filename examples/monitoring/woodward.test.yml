# promtool test rules woodward.test.yml
rule_files: [woodward.rules.yml]
evaluation_interval: 1m

tests:
  - name: a tree that gave up fires one alert, and a stopped tree fires none
    interval: 1m
    input_series:
      - { series: 'woodward_condition{instance="h", tree="t", path="t", condition="failed"}', values: "1x10" }
      - { series: 'woodward_condition{instance="h", tree="t", path="t/a", condition="failed"}', values: "1x10" }
      - { series: 'woodward_child_up{instance="h", tree="t", path="t/a"}', values: "0x10" }
      - { series: 'woodward_condition{instance="h", tree="u", path="u", condition="stopped"}', values: "1x10" }
      - { series: 'woodward_condition{instance="h", tree="u", path="u/a", condition="stopped"}', values: "1x10" }
      - { series: 'woodward_child_up{instance="h", tree="u", path="u/a"}', values: "0x10" }
    alert_rule_test:
      - alertname: WoodwardTreeFailed
        eval_time: 0m
        exp_alerts:
          - exp_labels: { severity: critical, instance: h, tree: t, path: t, condition: failed }
            exp_annotations: { summary: t gave up and all its services are down, description: woodward why t }
    promql_expr_test:
      - expr: count(ALERTS)
        eval_time: 10m
        exp_samples: [{ value: 1 }]

  - name: a group that gave up and has failed over fires no alert
    interval: 1m
    input_series:
      - { series: 'woodward_condition{instance="h", tree="g", path="g", condition="failed"}', values: "1x10" }
      - { series: 'woodward_cluster_group_up{instance="h", cluster="c", group="g"}', values: "1x10" }
    alert_rule_test:
      - { alertname: WoodwardTreeFailed, eval_time: 5m, exp_alerts: [] }

  - name: a failed service in a running tree fires one alert, whether or not it is parked
    interval: 1m
    input_series:
      - { series: 'woodward_condition{instance="h", tree="t", path="t", condition="degraded"}', values: "1x10" }
      - { series: 'woodward_condition{instance="h", tree="t", path="t/a", condition="failed"}', values: "1x10" }
      - { series: 'woodward_condition{instance="h", tree="t", path="t/b", condition="failed"}', values: "1x10" }
      - { series: 'woodward_state{instance="h", tree="t", path="t/b", state="parked"}', values: "1x10" }
    alert_rule_test:
      - alertname: WoodwardFailed
        eval_time: 0m
        exp_alerts:
          - exp_labels: { severity: critical, instance: h, tree: t, path: t/a, condition: failed }
            exp_annotations: { summary: t/a is down and will not be restarted, description: woodward why t/a }
    promql_expr_test:
      - expr: count(ALERTS)
        eval_time: 10m
        exp_samples: [{ value: 2 }]

  - name: a failover group that stays degraded fires a warning
    interval: 1m
    input_series:
      - { series: 'woodward_cluster_group_condition{instance="h", cluster="c", group="g", condition="degraded"}', values: "1x10" }
    alert_rule_test:
      - { alertname: WoodwardGroupDegraded, eval_time: 2m, exp_alerts: [] }
      - alertname: WoodwardGroupDegraded
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: c, group: g }
            exp_annotations: { summary: A service of g is down or failing, description: woodward cluster status }

  - name: a parked service fires an alert at once, and a manually stopped one does not
    interval: 1m
    input_series:
      - { series: 'woodward_state{instance="h", path="t/a", state="parked"}', values: "1x10" }
      - { series: 'woodward_child_up{instance="h", path="t/a"}', values: "0x10" }
      - { series: 'woodward_state{instance="h", path="t/b", state="stopped"}', values: "1x10" }
      - { series: 'woodward_child_up{instance="h", path="t/b"}', values: "0x10" }
      - { series: 'woodward_state{instance="h", path="t/c", state="backoff"}', values: "1x10" }
      - { series: 'woodward_child_up{instance="h", path="t/c"}', values: "0x10" }
    alert_rule_test:
      - alertname: WoodwardParked
        eval_time: 0m
        exp_alerts:
          - exp_labels: { severity: critical, instance: h, path: t/a, state: parked }
            exp_annotations:
              summary: t/a exceeded its restart limit and is parked
              description: "woodward why t/a, then woodward start t/a"
      - alertname: WoodwardDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: critical, instance: h, path: t/c }
            exp_annotations: { summary: t/c does not come up, description: woodward why t/c }

  - name: a hung daemon beside a working one fires an alert, and a daemon that is being replaced does not
    interval: 1m
    input_series:
      - { series: 'woodward_silent{instance="h"}', values: "0 1 0 0 1x10" }
      - { series: 'woodward_up{instance="h"}', values: "1x20" }
    promql_expr_test:
      - expr: count(ALERTS{alertname="WoodwardSilent", alertstate="firing"})
        eval_time: 3m
        exp_samples: []
      - expr: count(ALERTS{alertname="WoodwardSilent", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ value: 1 }]

  - name: requested restarts fire no alert
    interval: 1m
    input_series:
      - { series: 'woodward_restarts_total{instance="h", path="t/a", reason="signal"}', values: "0+1x40" }
      - { series: 'woodward_restarts_total{instance="h", path="t/b", reason="manual"}', values: "0+1x40" }
    promql_expr_test:
      - expr: count(ALERTS{alertname="WoodwardRestartsOften"})
        eval_time: 40m
        exp_samples: [{ value: 1 }]

  - name: a group that one node sees up is up
    interval: 1m
    input_series:
      - { series: 'woodward_cluster_group_up{instance="h", cluster="c", group="g"}', values: "0x10" }
      - { series: 'woodward_cluster_group_up{instance="i", cluster="c", group="g"}', values: "1x5 0x5" }
    alert_rule_test:
      - { alertname: WoodwardGroupDown, eval_time: 5m, exp_alerts: [] }
      - alertname: WoodwardGroupDown
        eval_time: 9m
        exp_alerts:
          - exp_labels: { severity: critical, cluster: c, group: g }
            exp_annotations: { summary: g is not up on any node, description: woodward cluster why g }

  - name: a retry does not resolve the alert of a parked service
    interval: 1m
    input_series:
      - { series: 'woodward_state{instance="h", path="t/a", state="parked"}', values: "1 1 stale 1 1 stale" }
    promql_expr_test:
      - { expr: count(ALERTS), eval_time: 2m, exp_samples: [{ value: 1 }] }
      - { expr: count(ALERTS), eval_time: 12m, exp_samples: [] }

  - name: two isolated misses fire no alert, but repeated misses and a failing channel do
    interval: 1m
    input_series:
      - { series: 'woodward_child_health_checks_total{instance="h", path="t/a", result="missed"}', values: "0 0 1x6 2x10" }
      - { series: 'woodward_child_health_checks_total{instance="h", path="t/b", result="missed"}', values: "0+1x20" }
      - { series: 'woodward_alert_channel_up{instance="h", channel="smtp"}', values: "0x20" }
    promql_expr_test:
      - expr: count(max_over_time(ALERTS{path="t/a"}[20m]))
        eval_time: 20m
        exp_samples: []
      - expr: count(ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{ value: 2 }]

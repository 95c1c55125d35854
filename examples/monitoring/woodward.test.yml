# promtool test rules woodward.test.yml
rule_files: [woodward.rules.yml]
evaluation_interval: 1m

tests:
  - name: each problem fires one alert with its own texts, unless it is silenced
    interval: 1m
    input_series:
      - { series: 'woodward_problem{instance="h", tree="t", path="t/a", kind="parked", severity="critical", silenced="false"}', values: "1x10" }
      - { series: 'woodward_problem{instance="h", tree="t", path="t/b", kind="parked", severity="critical", silenced="true"}', values: "1x10" }
      - { series: 'woodward_problem{instance="h", tree="t", kind="history_lost", severity="warning", silenced="false"}', values: "1x10" }
      - series: 'woodward_problem_details{instance="h", tree="t", path="t/a", kind="parked", summary="t/a is parked", next_step="woodward why t/a"}'
        values: "1x10"
      - series: 'woodward_problem_details{instance="h", tree="t", kind="history_lost", summary="The disk is full", next_step="woodward events"}'
        values: "1x10"
    alert_rule_test:
      - alertname: WoodwardProblem
        eval_time: 0m
        exp_alerts:
          - exp_labels: { severity: critical, instance: h, tree: t, path: t/a, kind: parked, silenced: "false" }
            exp_annotations: { summary: t/a is parked, description: woodward why t/a }
          - exp_labels: { severity: warning, instance: h, tree: t, kind: history_lost, silenced: "false" }
            exp_annotations: { summary: The disk is full, description: woodward events }

  - name: a failed scrape does not resolve the alert
    interval: 30s
    input_series:
      - { series: 'woodward_problem{instance="h", path="t/a", kind="parked", silenced="false"}', values: "1 1 stale 1 stale" }
    promql_expr_test:
      - { expr: count(ALERTS), eval_time: 1m, exp_samples: [{ value: 1 }] }
      - { expr: ALERTS, eval_time: 3m, exp_samples: [] }

  - name: a service that is down without being a problem fires nothing
    interval: 1m
    input_series:
      - { series: 'woodward_up{instance="h"}', values: "1x10" }
      - { series: 'woodward_child_up{instance="h", tree="t", path="t/a"}', values: "0x10" }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 10m, exp_samples: [] }

  - name: a daemon that is gone or silent fires only after a minute
    interval: 1m
    input_series:
      - { series: 'woodward_problem{instance="h", tree="t", path="t", kind="unsupervised", severity="critical", silenced="false"}', values: "1x10" }
      - { series: 'woodward_silent{instance="i"}', values: "1x10" }
      - { series: 'woodward_up{instance="j"}', values: "0x10" }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 0m, exp_samples: [] }
      - { expr: 'count(ALERTS{alertstate="firing", severity="critical"})', eval_time: 2m, exp_samples: [{ value: 3 }] }

# Alerts for woodward. `critical` needs immediate action; `warning` can wait for working hours.
#
# woodward decides what is a problem and how severe it is, so these rules show the same entries as `woodward status`.
groups:
  - name: woodward
    rules:
      - alert: WoodwardProblem
        # The series has the label `severity`. It does not change when a failed service is retried.
        # The range keeps a failed scrape from resolving the alert.
        expr: max_over_time(woodward_problem{silenced="false", kind!="unsupervised"}[1m])
        annotations: &details
          summary: >-
            {{ with printf "woodward_problem_details{instance=%q, tree=%q, path=%q, kind=%q}"
            $labels.instance $labels.tree $labels.path $labels.kind | query }}{{ first . | label "summary" }}{{ end }}
          description: >-
            {{ with printf "woodward_problem_details{instance=%q, tree=%q, path=%q, kind=%q}"
            $labels.instance $labels.tree $labels.path $labels.kind | query }}{{ first . | label "next_step" }}{{ end }}

      - alert: WoodwardUnsupervised
        # A scrape can fall into the moment in which an upgrade replaces the daemon.
        expr: woodward_problem{kind="unsupervised"}
        for: 1m
        annotations: *details

      # The remaining rules fire when the list of problems cannot be read or delivered.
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

      - alert: WoodwardAlertChannelDown
        expr: woodward_alert_channel_up == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "woodward on {{ $labels.instance }} cannot deliver alerts through {{ $labels.channel }}"
          description: "woodward test-alert"

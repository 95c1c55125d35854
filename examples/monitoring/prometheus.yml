# Prometheus scrapes `woodward web`. Create an account with the viewer role for it:
#   woodward web --add-user prometheus --role viewer
global:
  scrape_interval: 15s

rule_files: [woodward.rules.yml]

scrape_configs:
  - job_name: woodward
    basic_auth:
      username: prometheus
      password_file: /etc/prometheus/woodward.password
    static_configs:
      - targets: ["127.0.0.1:8470"]

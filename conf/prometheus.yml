# A sample Prometheus configuration that scrapes three nodes. Copy the entries under
# scrape_configs into your own file, with the HTTP addresses of your nodes.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - hraftd.rules.yml

scrape_configs:
  - job_name: hraftd
    # This is the default path.
    metrics_path: /metrics
    static_configs:
      - targets:
          - 10.0.0.10:11000
          - 10.0.0.11:11000
          - 10.0.0.12:11000

# An example that monitors two clusters. The rules and the Grafana dashboard tell them apart by the label `cluster`.
global:
  evaluation_interval: 5s

rule_files: [muster.rules.yml]

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["127.0.0.1:9093"]

scrape_configs:
  - job_name: muster
    scrape_interval: 5s
    static_configs:
      - targets: ["10.0.0.1:7421", "10.0.0.2:7421", "10.0.0.3:7421"]
        labels: { cluster: production }
      - targets: ["10.0.1.1:7421", "10.0.1.2:7421", "10.0.1.3:7421"]
        labels: { cluster: staging }

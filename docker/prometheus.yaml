# For compose.prometheus.yaml.
global: { scrape_interval: 15s, evaluation_interval: 15s }
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: dunlin
    static_configs: [{ targets: ["n1:9180", "n2:9180", "n3:9180"] }]

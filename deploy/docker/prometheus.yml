global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: esnode
    http_sd_configs:
      - url: http://n1:9100/v1/sd/prometheus
        refresh_interval: 5s

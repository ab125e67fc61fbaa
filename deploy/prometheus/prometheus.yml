# Scrapes a Kvasir cluster without TLS, such as that of make run or Compose: see docs/operate/monitoring.md.
# For a production cluster, use the file that kvctl cluster prepare writes.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: kvasir
    # Each orchestrator lists all nodes and orchestrators, so Prometheus finds new nodes by
    # itself. Name all orchestrators, so that discovery works while one is down. Prometheus
    # merges the duplicates.
    http_sd_configs:
      - {url: "http://orch1:7391/targets", refresh_interval: 15s}
      - {url: "http://orch2:7391/targets", refresh_interval: 15s}
      - {url: "http://orch3:7391/targets", refresh_interval: 15s}
    # The labels cluster, role (orchestrator, data, reporting), name and zone come with the
    # targets.

# Scrapes a Kvasir cluster: docs/operate/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: kvasir
    # Every orchestrator knows all nodes and orchestrators, also those that scaling has
    # added or taken away. Name all of them: what several say counts once, and one that is
    # down is not missed.
    http_sd_configs:
      - {url: "http://orch1:7391/targets", refresh_interval: 15s}
      - {url: "http://orch2:7391/targets", refresh_interval: 15s}
      - {url: "http://orch3:7391/targets", refresh_interval: 15s}
    # The labels cluster, role (orchestrator, data, reporting), name and zone come with the
    # targets.
    #
    # With TLS, the addresses above begin with https, and this job and each address need
    # the lines that docs/operate/monitoring.md shows.

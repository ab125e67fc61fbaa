# Unit tests of alerts.yml: promtool test rules alerts_test.yml. Every test has what an
# alert is for and, beside it, what it must not be mistaken for, and lists all alerts that
# fire. Series are one sample a minute.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: leaders
    interval: 1m
    input_series:
      # In every test, as their absence is an alert.
      - &leader {series: 'kvasir_orchestrator_leader{cluster="good", name="orch1"}', values: '1x600'}
      - {series: 'kvasir_orchestrator_leader{cluster="good", name="orch2"}', values: '0x600'}
      - {series: 'kvasir_orchestrator_leader{cluster="bad", name="orch1"}', values: '1x9 0x600'}
      - {series: 'kvasir_orchestrator_leader{cluster="bad", name="orch2"}', values: '0x600'}
      - {series: 'kvasir_orchestrator_term{cluster="good"}', values: '2x20 3x20 4x600'}
      - {series: 'kvasir_orchestrator_term{cluster="bad"}', values: '2x10 3+1x10 13x600'}
    promql_expr_test:
      - &firing
        expr: sum by (alertname, cluster, name, node, namespace, operation, reason) (ALERTS{alertstate="firing"})
        eval_time: 10m # for a moment only, as yet
        exp_samples: []
      - <<: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KvasirNoLeader", cluster="bad"}', value: 1}
          - {labels: '{alertname="KvasirLeaderUnstable", cluster="bad"}', value: 1}

  - name: no orchestrator is scraped
    interval: 1m
    input_series: [{series: 'kvasir_node_serving{cluster="good"}', values: '1x60'}]
    promql_expr_test:
      - <<: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="KvasirNoLeader"}', value: 1}]

  - name: what can be served
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_cluster_unwritable_vnodes{cluster="c", namespace="bad", name="orch1"}', values: '0x5 256x60'}
      - {series: 'kvasir_cluster_unwritable_vnodes{cluster="c", namespace="bad", name="orch2"}', values: '0x5 128x60'}
      - {series: 'kvasir_cluster_unreadable_vnodes{cluster="c", namespace="bad", name="orch1"}', values: '0x5 1x60'}
      # An orchestrator that is cut off.
      - {series: 'kvasir_cluster_unwritable_vnodes{cluster="c", namespace="good", name="orch1"}', values: '0x60'}
      - {series: 'kvasir_cluster_unwritable_vnodes{cluster="c", namespace="good", name="orch2"}', values: '256x60'}
      - {series: 'kvasir_cluster_unreadable_vnodes{cluster="c", namespace="good", name="orch1"}', values: '0x60'}
      - {series: 'kvasir_cluster_unreadable_vnodes{cluster="c", namespace="good", name="orch2"}', values: '256x60'}
      - {series: 'kvasir_cluster_degraded_vnodes{cluster="bad"}', values: '0x5 256x60'}
      - {series: 'kvasir_cluster_degraded_vnodes{cluster="good"}', values: '0x15 256x60'} # a restart
      - {series: 'kvasir_cluster_degraded_vnodes{cluster="good", name="cut"}', values: '256x60'}
    promql_expr_test:
      - {<<: *firing, eval_time: 6m} # for a moment only, as yet
      - <<: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="KvasirVnodesUnwritable", cluster="c", namespace="bad"}', value: 1}
          - {labels: '{alertname="KvasirVnodesUnreadable", cluster="c", namespace="bad"}', value: 1}
          - {labels: '{alertname="KvasirVnodesDegraded", cluster="bad"}', value: 1}

  - name: what can be served in namespaces without series of their own
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_cluster_unwritable_namespaces{cluster="bad", name="orch1"}', values: '0x5 3x60'}
      - {series: 'kvasir_cluster_unreadable_namespaces{cluster="bad", name="orch1"}', values: '0x5 1x60'}
      # An orchestrator that is cut off.
      - {series: 'kvasir_cluster_unwritable_namespaces{cluster="good", name="orch1"}', values: '0x60'}
      - {series: 'kvasir_cluster_unwritable_namespaces{cluster="good", name="orch2"}', values: '9x60'}
      # The other alert names the namespace.
      - {series: 'kvasir_cluster_unwritable_namespaces{cluster="named", name="orch1"}', values: '1x60'}
      - {series: 'kvasir_cluster_unwritable_vnodes{cluster="named", namespace="n", name="orch1"}', values: '256x60'}
    promql_expr_test:
      - <<: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="KvasirNamespacesUnwritable", cluster="bad"}', value: 1}
          - {labels: '{alertname="KvasirNamespacesUnreadable", cluster="bad"}', value: 1}
          - {labels: '{alertname="KvasirVnodesUnwritable", cluster="named", namespace="n"}', value: 1}

  - name: losses
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_cluster_short_vnodes{cluster="bad", name="orch1"}', values: '256x60'}
      - {series: 'kvasir_cluster_short_vnodes{cluster="good", name="orch1"}', values: '0x5 256x5 0x60'} # a restart
      - {series: 'kvasir_cluster_short_vnodes{cluster="cut", name="orch1"}', values: '256x60'}
      - {series: 'kvasir_cluster_short_vnodes{cluster="cut", name="orch2"}', values: '0x60'}
      - {series: 'kvasir_ring_last_loss_timestamp_seconds{cluster="bad", name="orch1"}', values: '600x2000'}
      - {series: 'kvasir_ring_last_loss_timestamp_seconds{cluster="good", name="orch1"}', values: '-86400x2000'} # long ago, or never
    promql_expr_test:
      - <<: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="KvasirVnodesShort", cluster="bad"}', value: 1}
          - {labels: '{alertname="KvasirLossAccepted", cluster="bad"}', value: 1}

  - name: backups
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_backup_failing{cluster="bad", name="orch1"}', values: '0x5 1x60'}
      - {series: 'kvasir_backup_failing{cluster="good", name="orch1"}', values: '0x5 1x5 0x60'} # another attempt succeeds
      - {series: 'kvasir_backup_age_ratio{cluster="bad", name="orch1"}', values: '1x5 3x60'}
      - {series: 'kvasir_backup_age_ratio{cluster="good", name="orch1"}', values: '1.5x60'} # one is being made
      - {series: 'kvasir_backup_age_ratio{cluster="bad", name="orch2"}', values: '0x60'}
      - {series: 'kvasir_backup_archive_lag_seconds{cluster="bad", name="orch1"}', values: '60+60x60'}
      - {series: 'kvasir_backup_archive_lag_seconds{cluster="good", name="orch1"}', values: '65x60'}
    promql_expr_test:
      - <<: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="KvasirArchiveBehind", cluster="bad"}', value: 1}
          - {labels: '{alertname="KvasirBackupFailed", cluster="bad"}', value: 1}
          - {labels: '{alertname="KvasirBackupOld", cluster="bad"}', value: 1}

  - name: requests
    interval: 1m
    input_series:
      - *leader
      # 1,000 a minute each: half of the first fail, 2% of the second, none of the third, which asks for what is not there.
      - {series: 'kvasir_coordinator_request_duration_seconds_count{cluster="bad", operation="put", code="OK"}', values: '0+500x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_count{cluster="bad", operation="put", code="Unavailable"}', values: '0+300x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_count{cluster="bad", operation="put", code="DeadlineExceeded"}', values: '0+200x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_count{cluster="bad", operation="scan", code="OK"}', values: '0+980x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_count{cluster="bad", operation="scan", code="Internal"}', values: '0+20x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_count{cluster="retried", operation="put", code="OK"}', values: '0+100x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_count{cluster="retried", operation="put", code="Aborted"}', values: '0+50x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_count{cluster="good", operation="get", code="OK"}', values: '0+100x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_count{cluster="good", operation="get", code="NotFound"}', values: '0+900x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_count{cluster="good", operation="get", code="Unavailable"}', values: '0+5x60'}
      - {series: 'kvasir_coordinator_not_enough_replicas_total{cluster="bad"}', values: '0+10x60'}
      - {series: 'kvasir_coordinator_not_enough_replicas_total{cluster="good"}', values: '7x60'}
      - {series: 'kvasir_coordinator_outcome_unknown_total{cluster="bad"}', values: '0+10x60'}
      - {series: 'kvasir_coordinator_outcome_unknown_total{cluster="good"}', values: '0x15 5x45'} # a node was killed
      - {series: 'kvasir_coordinator_requests_refused_total{cluster="c", name="bad"}', values: '0+10x60'}
      - {series: 'kvasir_coordinator_requests_refused_total{cluster="c", name="good"}', values: '0x15 500x45'}
    promql_expr_test:
      - <<: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KvasirRequestsFailing", cluster="bad", operation="put"}', value: 1}
          - {labels: '{alertname="KvasirRequestsFailing", cluster="bad", operation="scan"}', value: 1}
          - {labels: '{alertname="KvasirRequestsFailing", cluster="retried", operation="put"}', value: 1}
          - {labels: '{alertname="KvasirRequestsFailingBadly", cluster="bad", operation="put"}', value: 1}
          - {labels: '{alertname="KvasirNotEnoughReplicas", cluster="bad"}', value: 1}
          - {labels: '{alertname="KvasirWriteOutcomesUnknown", cluster="bad"}', value: 1}
          - {labels: '{alertname="KvasirOverloaded", cluster="c", name="bad"}', value: 1}

  - name: latency
    interval: 1m
    input_series:
      - *leader
      # 10% take half a second; then so they do, but it is one request in ten minutes; then none does, but scans.
      - {series: 'kvasir_coordinator_request_duration_seconds_bucket{cluster="bad", operation="get", code="OK", le="0.0128"}', values: '0+900x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_bucket{cluster="bad", operation="get", code="OK", le="0.8192"}', values: '0+1000x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_bucket{cluster="bad", operation="get", code="OK", le="+Inf"}', values: '0+1000x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_count{cluster="bad", operation="get", code="OK"}', values: '0+1000x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_bucket{cluster="quiet", operation="get", code="OK", le="0.0128"}', values: '0x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_bucket{cluster="quiet", operation="get", code="OK", le="0.8192"}', values: '0+1x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_bucket{cluster="quiet", operation="get", code="OK", le="+Inf"}', values: '0+1x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_count{cluster="quiet", operation="get", code="OK"}', values: '0+1x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_bucket{cluster="good", operation="put", code="OK", le="0.0128"}', values: '0+999x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_bucket{cluster="good", operation="put", code="OK", le="0.8192"}', values: '0+1000x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_bucket{cluster="good", operation="put", code="OK", le="+Inf"}', values: '0+1000x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_count{cluster="good", operation="put", code="OK"}', values: '0+1000x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_bucket{cluster="good", operation="scan", code="OK", le="0.8192"}', values: '0x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_bucket{cluster="good", operation="scan", code="OK", le="+Inf"}', values: '0+1000x60'}
      - {series: 'kvasir_coordinator_request_duration_seconds_count{cluster="good", operation="scan", code="OK"}', values: '0+1000x60'}
    promql_expr_test:
      - <<: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="KvasirLatencyHigh", cluster="bad", operation="get"}', value: 1}]

  - name: namespaces near their size limits
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_namespace_size_bytes{cluster="c", namespace="bad"}', values: '85x60'}
      - {series: 'kvasir_namespace_limit_bytes{cluster="c", namespace="bad", when_full="refuse"}', values: '100x60'}
      - {series: 'kvasir_namespace_size_bytes{cluster="c", namespace="good"}', values: '75x60'}
      - {series: 'kvasir_namespace_limit_bytes{cluster="c", namespace="good", when_full="refuse"}', values: '100x60'}
      - {series: 'kvasir_namespace_size_bytes{cluster="c", namespace="cache"}', values: '101x60'}
      - {series: 'kvasir_namespace_limit_bytes{cluster="c", namespace="cache", when_full="evict"}', values: '100x60'}
    promql_expr_test:
      - <<: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="KvasirNamespaceNearLimit", cluster="c", namespace="bad"}', value: 1}]

  - name: nodes and orchestrators that do not answer
    interval: 1m
    input_series:
      - *leader
      - {series: 'up{job="kvasir", role="data", cluster="c", name="bad"}', values: '1x5 0x60'}
      - {series: 'up{job="kvasir", role="data", cluster="c", name="good"}', values: '1x13 0x60'} # a scrape was missed
      - {series: 'up{job="kvasir", role="data", cluster="c", name="gone"}', values: '1x5 _x60'} # it was removed
      - {series: 'up{job="other", cluster="c", name="other"}', values: '0x60'}
      - {series: 'up{job="kvasir", role="orchestrator", cluster="c", name="orch1"}', values: '1x5 0x60'}
      - {series: 'up{job="kvasir", role="orchestrator", cluster="c", name="orch2"}', values: '1x60'}
      - {series: 'kvasir_node_serving{cluster="c", name="bad"}', values: '1x5 0x60'}
      - {series: 'kvasir_node_serving{cluster="c", name="good"}', values: '1x12 0x60'} # a restart
      - {series: 'kvasir_cluster_node_healthy{cluster="c", node="bad", incarnation="1", name="orch1"}', values: '1x5 0x60'}
      - {series: 'kvasir_cluster_node_healthy{cluster="c", node="bad", incarnation="1", name="orch2"}', values: '1x5 0x60'}
      - {series: 'kvasir_cluster_node_healthy{cluster="c", node="good", incarnation="2", name="orch1"}', values: '1x60'}
      - {series: 'kvasir_cluster_node_healthy{cluster="c", node="good", incarnation="2", name="orch2"}', values: '0x60'} # is cut off
      - {series: 'kvasir_cluster_node_healthy{cluster="c", node="late", incarnation="3"}', values: '1x13 0x60'}
      # A node that does not reach another where one is down anyway, and where none is.
      - {series: 'kvasir_node_unreachable_peers{cluster="c", name="good"}', values: '0x7 1x60'}
      - {series: 'kvasir_node_unreachable_peers{cluster="cut", name="bad"}', values: '1x60'}
      - {series: 'kvasir_cluster_node_healthy{cluster="cut", node="good", incarnation="1"}', values: '1x60'}
      - {series: 'process_start_time_seconds{job="kvasir", cluster="c", name="bad"}', values: '100 200 300 400x60'}
      - {series: 'process_start_time_seconds{job="kvasir", cluster="c", name="good"}', values: '100x3 200x60'}
    promql_expr_test:
      - <<: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="KvasirNodeUnreachable", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirOrchestratorUnreachable", cluster="c", name="orch1"}', value: 1}
          - {labels: '{alertname="KvasirNodeNotServing", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirNodeUnhealthy", cluster="c", node="bad"}', value: 1}
          - {labels: '{alertname="KvasirPeersUnreachable", cluster="cut", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirNodeRestarts", cluster="c", name="bad"}', value: 1}

  - name: nodes that Prometheus does not know
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_orchestrator_nodes{cluster="bad"}', values: '3x60'}
      - {series: 'kvasir_orchestrator_nodes{cluster="worse"}', values: '3x60'}
      - {series: 'kvasir_orchestrator_nodes{cluster="good"}', values: '2x60'}
      - {series: 'up{job="kvasir", role="data", cluster="bad", name="a"}', values: '1x60'}
      - {series: 'up{job="kvasir", role="orchestrator", cluster="bad", name="orch1"}', values: '1x60'}
      - {series: 'up{job="kvasir", role="orchestrator", cluster="bad", name="orch2"}', values: '1x60'}
      - {series: 'up{job="kvasir", role="data", cluster="good", name="a"}', values: '1x60'}
      - {series: 'up{job="kvasir", role="reporting", cluster="good", name="b"}', values: '1x60'}
    promql_expr_test:
      - <<: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="KvasirNodesNotScraped", cluster="bad"}', value: 1}
          - {labels: '{alertname="KvasirNodesNotScraped", cluster="worse"}', value: 1}

  - name: epochs
    interval: 1m
    input_series:
      - *leader
      # The ring changes all the time; one node and one orchestrator stand still, another is a scrape late.
      - {series: 'kvasir_orchestrator_epoch{cluster="c", name="orch1"}', values: '100+10x60'}
      - {series: 'kvasir_orchestrator_epoch{cluster="c", name="orch2"}', values: '90+10x60'}
      - {series: 'kvasir_orchestrator_epoch{cluster="c", name="bad"}', values: '100x60'}
      - {series: 'kvasir_node_epoch{cluster="c", name="good"}', values: '90+10x60'}
      - {series: 'kvasir_node_epoch{cluster="c", name="bad"}', values: '100x60'}
      - {series: 'kvasir_orchestrator_epoch{cluster="lost", name="orch1"}', values: '50x60'}
      - {series: 'kvasir_node_epoch{cluster="lost", name="good"}', values: '70x60'}
      # A generation later: what a recovery of the control plane raises.
      - {series: 'kvasir_orchestrator_epoch{cluster="recovered", name="orch1"}', values: '562949953421312+1x60'}
      - {series: 'kvasir_node_epoch{cluster="recovered", name="good"}', values: '562949953421313+1x60'} # scraped later
    promql_expr_test:
      - <<: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="KvasirNodeEpochBehind", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirOrchestratorBehind", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirOrchestratorsLostHistory", cluster="lost"}', value: 1}

  - name: processes and clocks
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_node_set_aside{cluster="c", name="bad"}', values: '1x60'}
      - {series: 'kvasir_node_set_aside{cluster="c", name="good"}', values: '1x10 0x50'} # has its records again
      - {series: 'kvasir_node_cpu_utilization_ratio{cluster="c", name="bad"}', values: '0.97x60'}
      - {series: 'kvasir_node_cpu_utilization_ratio{cluster="c", name="good"}', values: '0.5x10 0.97x50'}
      - {series: 'process_resident_memory_bytes{job="kvasir", cluster="c", name="bad"}', values: '900x60'}
      - {series: 'kvasir_node_memory_limit_bytes{job="kvasir", cluster="c", name="bad"}', values: '1000x60'}
      - {series: 'process_resident_memory_bytes{job="kvasir", cluster="c", name="good"}', values: '900x60'}
      - {series: 'kvasir_node_memory_limit_bytes{job="kvasir", cluster="c", name="good"}', values: '2000x60'}
      - {series: 'process_resident_memory_bytes{job="kvasir", cluster="c", name="unlimited"}', values: '900x60'}
      - {series: 'kvasir_node_memory_limit_bytes{job="kvasir", cluster="c", name="unlimited"}', values: '0x60'}
      - {series: 'process_open_fds{job="kvasir", cluster="c", name="bad"}', values: '900x60'}
      - {series: 'process_max_fds{job="kvasir", cluster="c", name="bad"}', values: '1000x60'}
      - {series: 'process_open_fds{job="kvasir", cluster="c", name="good"}', values: '30x60'}
      - {series: 'process_max_fds{job="kvasir", cluster="c", name="good"}', values: '1000x60'}
      - {series: 'kvasir_clock_offset_seconds{cluster="c", name="bad"}', values: '-0.15x60'}
      - {series: 'kvasir_clock_offset_seconds{cluster="c", name="worse"}', values: '-0.3x60'}
      - {series: 'kvasir_clock_offset_seconds{cluster="c", name="good"}', values: '0.02x60'}
      - {series: 'kvasir_clock_lead_seconds{cluster="c", name="late"}', values: '0.4x60'}
      - {series: 'kvasir_clock_lead_seconds{cluster="c", name="good"}', values: '-0.4x60'}
    promql_expr_test:
      - <<: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KvasirNodeSetAside", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirCPUHigh", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirMemoryHigh", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirFileDescriptorsLow", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirClockOff", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirClockOff", cluster="c", name="worse"}', value: 1}
          - {labels: '{alertname="KvasirClockOff", cluster="c", name="late"}', value: 1}
          - {labels: '{alertname="KvasirClockStopsNode", cluster="c", name="worse"}', value: 1}
          - {labels: '{alertname="KvasirClockStopsNode", cluster="c", name="late"}', value: 1}

  - name: the ring
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_ring_moves_left{cluster="stuck"}', values: '50-1x9 41x120'}
      - {series: 'kvasir_ring_moves_left{cluster="slow"}', values: '50x18 49x18 48x18 47x18 46x18 45x18'}
      - {series: 'kvasir_ring_moves_left{cluster="idle"}', values: '0x120'}
      - {series: 'kvasir_ring_moves_left{cluster="moving"}', values: '200-1x120'}
      - {series: 'kvasir_ring_imbalance_ratio{cluster="idle"}', values: '2.5x120'}
      - {series: 'kvasir_ring_imbalance_ratio{cluster="moving"}', values: '2.5x120'} # which is being mended
      - {series: 'kvasir_ring_imbalance_ratio{cluster="slow"}', values: '1.67x120'}
    promql_expr_test:
      - <<: *firing
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="KvasirOperationStuck", cluster="stuck"}', value: 1}
          - {labels: '{alertname="KvasirRingImbalanced", cluster="idle"}', value: 1}

  - name: disks
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_storage_refuses_writes{cluster="c", name="full"}', values: '1x600'}
      - {series: 'kvasir_storage_refuses_writes{cluster="c", name="good"}', values: '0x600'}
      # Of 100,000: 38,000 free and 180 less every minute; 30,000 and 10 less; 12,000 and no less; 36,000 and 1 less; all of it and 300 less.
      - {series: 'kvasir_storage_disk_capacity_bytes{cluster="c", name="hours"}', values: '100000x600'}
      - {series: 'kvasir_storage_disk_available_bytes{cluster="c", name="hours"}', values: '38000x60 38000-180x120'}
      - {series: 'kvasir_storage_disk_capacity_bytes{cluster="c", name="days"}', values: '100000x600'}
      - {series: 'kvasir_storage_disk_available_bytes{cluster="c", name="days"}', values: '30000-10x600'}
      - {series: 'kvasir_storage_disk_capacity_bytes{cluster="c", name="low"}', values: '100000x600'}
      - {series: 'kvasir_storage_disk_available_bytes{cluster="c", name="low"}', values: '12000x600'}
      - {series: 'kvasir_storage_disk_capacity_bytes{cluster="c", name="good"}', values: '100000x600'}
      - {series: 'kvasir_storage_disk_available_bytes{cluster="c", name="good"}', values: '36000-1x600'}
      - {series: 'kvasir_storage_disk_capacity_bytes{cluster="c", name="young"}', values: '100000x600'}
      - {series: 'kvasir_storage_disk_available_bytes{cluster="c", name="young"}', values: '100000-300x200'}
    promql_expr_test:
      - <<: *firing
        eval_time: 150m
        exp_samples:
          - {labels: '{alertname="KvasirWritesRefused", cluster="c", name="full"}', value: 1}
          - {labels: '{alertname="KvasirDiskFullInHours", cluster="c", name="hours"}', value: 1}
          - {labels: '{alertname="KvasirDiskFullInDays", cluster="c", name="hours"}', value: 1}
          - {labels: '{alertname="KvasirDiskFullInDays", cluster="c", name="days"}', value: 1}
          - {labels: '{alertname="KvasirDiskNearlyFull", cluster="c", name="low"}', value: 1}

  - name: no disk space for a replacement
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_ring_node_loss_does_not_fit{cluster="tight"}', values: '1x60'}
      - {series: 'kvasir_ring_node_loss_does_not_fit{cluster="briefly"}', values: '0x50 1x10'}
      - {series: 'kvasir_ring_node_loss_does_not_fit{cluster="roomy"}', values: '0x60'}
    promql_expr_test:
      - <<: *firing
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="KvasirNodeLossWouldNotFit", cluster="tight"}', value: 1}

  - name: damage and stalls
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_scrub_corruptions_total{cluster="c", name="bad"}', values: '0x590 1x400'}
      - {series: 'kvasir_scrub_corruptions_total{cluster="c", name="restarted"}', values: '_x590 1x400'} # it met them before it was scraped
      - {series: 'kvasir_scrub_corruptions_total{cluster="c", name="good"}', values: '0x10 1x990'} # a disk that was changed since
      - {series: 'kvasir_scrub_quarantines{cluster="c", name="bad"}', values: '0x500 2x500'}
      - {series: 'kvasir_scrub_quarantines{cluster="c", name="good"}', values: '0x585 2x500'} # is being filled in
      - {series: 'kvasir_storage_stalled_seconds_total{cluster="c", name="bad"}', values: '0+20x1000'}
      - {series: 'kvasir_storage_stalled_seconds_total{cluster="c", name="good"}', values: '0+2x1000'}
      - {series: 'kvasir_storage_read_amplification{cluster="c", name="bad"}', values: '18x1000'}
      - {series: 'kvasir_storage_read_amplification{cluster="c", name="good"}', values: '7x585 18x400'}
    promql_expr_test:
      - <<: *firing
        eval_time: 600m
        exp_samples:
          - {labels: '{alertname="KvasirCorruptionFound", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirCorruptionFound", cluster="c", name="restarted"}', value: 1}
          - {labels: '{alertname="KvasirQuarantineStays", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirWritesStall", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirCompactionBehind", cluster="c", name="bad"}', value: 1}

  - name: slow disks and networks
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_node_slow_disk_seconds{cluster="c", name="disk"}', values: '0x9 0.2x10'}
      - {series: 'kvasir_node_slow_disk_seconds{cluster="c", name="recovered"}', values: '2x8 0x10'}
      - {series: 'kvasir_node_slow_network_seconds{cluster="c", name="disk"}', values: '0x20'}
      - {series: 'kvasir_node_slow_network_seconds{cluster="c", name="network"}', values: '0x9 0.1x10'}
      - {series: 'kvasir_orchestrator_slow_disk_seconds{cluster="c", name="orch1"}', values: '0x20'}
      - {series: 'kvasir_orchestrator_slow_disk_seconds{cluster="c", name="orch2"}', values: '0x9 30x10'}
    promql_expr_test:
      - <<: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="KvasirSlowDisk", cluster="c", name="disk"}', value: 1}
          - {labels: '{alertname="KvasirSlowNetwork", cluster="c", name="network"}', value: 1}
          - {labels: '{alertname="KvasirOrchestratorSlowDisk", cluster="c", name="orch2"}', value: 1}

  - name: hints
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_hints_pending_bytes{cluster="c", name="grows"}', values: '0+4000000x120'}
      - {series: 'kvasir_hints_limit_bytes{cluster="c", name="grows"}', values: '1073741824x120'}
      - {series: 'kvasir_hints_pending_bytes{cluster="c", name="full"}', values: '900000000x120'}
      - {series: 'kvasir_hints_limit_bytes{cluster="c", name="full"}', values: '1073741824x120'}
      - {series: 'kvasir_hints_pending_bytes{cluster="c", name="good"}', values: '400000000-3000000x120'}
      - {series: 'kvasir_hints_limit_bytes{cluster="c", name="good"}', values: '1073741824x120'}
      - {series: 'kvasir_hints_pending_bytes{cluster="c", name="few"}', values: '0+1000x120'}
      - {series: 'kvasir_hints_limit_bytes{cluster="c", name="few"}', values: '0x120'} # none are kept
      - {series: 'kvasir_hints_lost_total{cluster="c", name="bad", reason="bytes"}', values: '0x75 900x45'}
      - {series: 'kvasir_hints_lost_total{cluster="c", name="good", reason="bytes"}', values: '0x10 900x110'}
      - {series: 'kvasir_hints_lost_total{cluster="c", name="good", reason="not_owner"}', values: '0+9x120'}
      # Three have hints: one brings none, one does, one has nobody to bring them to.
      - {series: 'kvasir_hints_pending{cluster="c", name="bad"}', values: '10x120'}
      - {series: 'kvasir_hints_delivered_total{cluster="c", name="bad"}', values: '5x120'}
      - {series: 'kvasir_node_unreachable_peers{cluster="c", name="bad"}', values: '0x120'}
      - {series: 'kvasir_hints_pending{cluster="c", name="good"}', values: '10x120'}
      - {series: 'kvasir_hints_delivered_total{cluster="c", name="good"}', values: '0+5x120'}
      - {series: 'kvasir_node_unreachable_peers{cluster="c", name="good"}', values: '0x120'}
      - {series: 'kvasir_hints_pending{cluster="c", name="alone"}', values: '10x120'}
      - {series: 'kvasir_hints_delivered_total{cluster="c", name="alone"}', values: '5x120'}
      - {series: 'kvasir_node_unreachable_peers{cluster="c", name="alone"}', values: '1x120'}
      - {series: 'kvasir_cluster_node_healthy{cluster="c", node="down"}', values: '0x120'}
    promql_expr_test:
      - <<: *firing
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="KvasirHintsGrow", cluster="c", name="grows"}', value: 1}
          - {labels: '{alertname="KvasirHintsNearlyFull", cluster="c", name="full"}', value: 1}
          - {labels: '{alertname="KvasirHintsLost", cluster="c", name="bad", reason="bytes"}', value: 1}
          - {labels: '{alertname="KvasirHintsNotDelivered", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirNodeUnhealthy", cluster="c", node="down"}', value: 1}

  - name: repair and collection
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_node_unreachable_peers{cluster="c", name="bad"}', values: '0x200'}
      - {series: 'kvasir_node_unreachable_peers{cluster="c", name="good"}', values: '0x200'}
      - {series: 'kvasir_node_unreachable_peers{cluster="c", name="alone"}', values: '1x200'}
      - {series: 'kvasir_cluster_node_healthy{cluster="c", node="down"}', values: '0x200'}
      - {series: 'kvasir_hints_dirty_vnodes{cluster="c", name="bad"}', values: '9x200'}
      - {series: 'kvasir_hints_dirty_vnodes{cluster="c", name="good"}', values: '0x50 9x150'}
      - {series: 'kvasir_hints_dirty_vnodes{cluster="c", name="alone"}', values: '9x200'}
      - {series: 'kvasir_repair_failures_total{cluster="c", name="bad"}', values: '0+3x200'}
      - {series: 'kvasir_repair_failures_total{cluster="c", name="good"}', values: '0x55 30x145'}
      - {series: 'kvasir_repair_failures_total{cluster="c", name="alone"}', values: '0+3x200'}
      - {series: 'kvasir_collect_pinned_seconds{cluster="c", name="bad"}', values: '7000+60x200'}
      - {series: 'kvasir_ring_copies_out_of_sync{cluster="c", name="orch1"}', values: '0x20 3x180'}
      - {series: 'kvasir_ring_copies_out_of_sync{cluster="d", name="orch1"}', values: '0x60 256x140'}
      - {series: 'kvasir_collect_pinned_seconds{cluster="c", name="good"}', values: '0+60x60 0x140'}
    promql_expr_test:
      - <<: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="KvasirVnodesStayDirty", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirRepairFails", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirCollectionPinned", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirReportsNotExact", cluster="c"}', value: 1}
          - {labels: '{alertname="KvasirNodeUnhealthy", cluster="c", node="down"}', value: 1}

  - name: certificates
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_tls_expiry_timestamp_seconds{cluster="c", name="soon", of="certificate"}', values: '1000000x60'} # 11 days
      - {series: 'kvasir_tls_expiry_timestamp_seconds{cluster="c", name="soon", of="authority"}', values: '90000000x60'}
      - {series: 'kvasir_tls_expiry_timestamp_seconds{cluster="c", name="now", of="authority"}', values: '100000x60'}
      - {series: 'kvasir_tls_expiry_timestamp_seconds{cluster="c", name="good", of="certificate"}', values: '2500000x60'}
      - {series: 'kvasir_tls_expiry_timestamp_seconds{cluster="c", name="renewed", of="certificate"}', values: '10000x10 7776000x50'}
    promql_expr_test:
      - <<: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KvasirCertificateExpiresSoon", cluster="c", name="soon"}', value: 1}
          - {labels: '{alertname="KvasirCertificateExpiresSoon", cluster="c", name="now"}', value: 1}
          - {labels: '{alertname="KvasirCertificateExpires", cluster="c", name="now"}', value: 1}

  - name: feeds
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_feed_watermark_age_seconds{cluster="bad", name="node1"}', values: '0x10 65+60x50'}
      - {series: 'kvasir_feed_watermark_age_seconds{cluster="good", name="node1"}', values: '0x28 65 125 0x30'} # a restart
      - {series: 'kvasir_feed_lag_seconds{cluster="c", name="stuck"}', values: '5+60x60'}
      - {series: 'kvasir_feed_margin_seconds{cluster="c", name="stuck"}', values: '4800-60x60'}
      - {series: 'kvasir_feed_lag_seconds{cluster="c", name="long log"}', values: '5+60x60'}
      - {series: 'kvasir_feed_margin_seconds{cluster="c", name="long log"}', values: '86400-60x60'}
      - {series: 'kvasir_feed_lag_seconds{cluster="c", name="catching up"}', values: '7000-100x60'}
      - {series: 'kvasir_feed_margin_seconds{cluster="c", name="catching up"}', values: '100+100x60'}
      - {series: 'kvasir_feed_lag_seconds{cluster="c", name="short log"}', values: '5x60'}
      - {series: 'kvasir_feed_margin_seconds{cluster="c", name="short log"}', values: '300x60'}
      - {series: 'kvasir_feed_lag_seconds{cluster="c", name="full log"}', values: '5+60x60'}
      - {series: 'kvasir_feed_log_oldest_seconds{cluster="c", name="full log"}', values: '4800x60'}
      - {series: 'kvasir_feed_log_oldest_seconds{cluster="c", name="long log"}', values: '60+60x60'} # and new
    promql_expr_test:
      - {<<: *firing, eval_time: 10m}
      - <<: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KvasirWatermarkOld", cluster="bad"}', value: 1}
          - {labels: '{alertname="KvasirWatchFallsBehind", cluster="c", name="stuck"}', value: 1}
          - {labels: '{alertname="KvasirWatchFallsBehind", cluster="c", name="full log"}', value: 1}

  - name: links
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_link_up{cluster="c", link="cut"}', values: '1x10 0x50'}
      - {series: 'kvasir_link_behind_seconds{cluster="c", link="cut"}', values: '0x10 60+60x50'}
      - {series: 'kvasir_link_interrupted_seconds{cluster="c", link="cut"}', values: '0x10 60+60x50'}
      - {series: 'kvasir_link_max_age_seconds{cluster="c", link="cut"}', values: '1500x60'}
      - {series: 'kvasir_link_up{cluster="c", link="slow"}', values: '1x60'}
      - {series: 'kvasir_link_behind_seconds{cluster="c", link="slow"}', values: '0x10 90x50'}
      - {series: 'kvasir_link_conflicts_total{cluster="c", link="slow"}', values: '0+60x60'}
      - {series: 'kvasir_link_conflicts_total{cluster="c", link="healed"}', values: '0x15 5000x45'}
    promql_expr_test:
      - {<<: *firing, eval_time: 10m}
      - <<: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KvasirLinkInterrupted", cluster="c"}', value: 1}
          - {labels: '{alertname="KvasirLinkAboutToBeGivenUp", cluster="c"}', value: 1}
          - {labels: '{alertname="KvasirLinkBehind", cluster="c"}', value: 1}
          - {labels: '{alertname="KvasirLinkConflicts", cluster="c"}', value: 1}

  - name: access
    interval: 1m
    input_series:
      - *leader
      - {series: 'kvasir_tls_missing{cluster="bad", name="node1"}', values: '1x120'}
      - {series: 'kvasir_tls_missing{cluster="bad", name="node2"}', values: '0x120'}
      - {series: 'kvasir_tls_missing{cluster="good", name="node1"}', values: '0x120'}
      - {series: 'kvasir_audit_lost_lines_total{cluster="c", name="bad"}', values: '0x70 500x50'}
      - {series: 'kvasir_audit_lost_lines_total{cluster="c", name="good"}', values: '7x120'}
      - {series: 'kvasir_access_expiry_timestamp_seconds{cluster="c", name="node1", user="shop", by="token"}', values: '1000000x120'} # 11 days
      - {series: 'kvasir_access_expiry_timestamp_seconds{cluster="c", name="node2", user="shop", by="token"}', values: '1100000x120'}
    promql_expr_test:
      - {<<: *firing, eval_time: 30m}
      - <<: *firing
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="KvasirWithoutTLS", cluster="bad"}', value: 1}
          - {labels: '{alertname="KvasirAuditLinesLost", cluster="c", name="bad"}', value: 1}
          - {labels: '{alertname="KvasirLoginExpiresSoon", cluster="c"}', value: 1}

# Alerts of a Kvasir cluster. critical: keys cannot be served, or soon will not be; wake
# somebody. warning: look at it in working hours. Each alert has a runbook in
# docs/operate/runbooks.md, and a test in alerts_test.yml.
# Adapt thresholds such as latencies to your cluster.
groups:
  - name: kvasir-service
    rules:
      - alert: KvasirVnodesUnwritable
        # The minimum over the orchestrators, because one that is cut off sees no node at all.
        expr: min by (cluster, namespace) (kvasir_cluster_unwritable_vnodes) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} vnodes of namespace {{ $labels.namespace }} refuse writes with its default W."
          description: "Too few of their replicas accept writes, because nodes are down or their disks are almost full. `kvctl health` names the nodes and says what to do. If a node is lost for good, start a new one, then run `kvctl node replace OLD NEW`."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirvnodesunwritable
      - alert: KvasirVnodesUnreadable
        expr: min by (cluster, namespace) (kvasir_cluster_unreadable_vnodes) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} vnodes of namespace {{ $labels.namespace }} refuse reads with its default R."
          description: "Too few of their replicas answer reads. `kvctl health` names the nodes and what is wrong with them. Bring those nodes back first. Until then, reads with `-r one` may still work."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirvnodesunreadable
      - alert: KvasirNamespacesUnwritable
        # The two alerts above only cover the oldest namespaces, which have series of their own.
        expr: min by (cluster) (kvasir_cluster_unwritable_namespaces) > 0 unless on (cluster) min by (cluster, namespace) (kvasir_cluster_unwritable_vnodes) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} namespaces refuse writes with their default W."
          description: "`kvctl health` names them, the quorum that is not reached, and the nodes that are down or have full disks."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirnamespacesunwritable
      - alert: KvasirNamespacesUnreadable
        expr: min by (cluster) (kvasir_cluster_unreadable_namespaces) > 0 unless on (cluster) min by (cluster, namespace) (kvasir_cluster_unreadable_vnodes) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} namespaces refuse reads with their default R."
          description: "`kvctl health` names them, the quorum that is not reached, and the nodes that are down."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirnamespacesunreadable
      - alert: KvasirVnodesDegraded
        expr: min by (cluster) (kvasir_cluster_degraded_vnodes) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} vnodes have had fewer live replicas than N for 15 minutes."
          description: "Requests may still succeed, but fewer further failures are tolerated. Bring back the nodes that `kvctl node ls` shows as unhealthy, or start new ones and run `kvctl node replace OLD NEW`. `kvctl operation ls` shows whether they are being replaced already."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirvnodesdegraded
      - alert: KvasirRequestsFailing
        # NotFound, InvalidArgument and the like are answers to what was asked.
        expr: |
          sum by (cluster, operation) (rate(kvasir_coordinator_request_duration_seconds_count{code=~"Unavailable|DeadlineExceeded|ResourceExhausted|Internal|DataLoss|Unknown|Aborted"}[5m]))
            / sum by (cluster, operation) (rate(kvasir_coordinator_request_duration_seconds_count[5m])) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.operation }} requests fail."
          description: "`kvctl health` shows whether quorums are reached, and `kvctl node status` which node is overloaded, has a full disk or a wrong clock. `kvctl get KEY --trace` shows what each replica does."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirrequestsfailing
      - alert: KvasirRequestsFailingBadly
        # Aborted wakes nobody: it means that nothing was written, and the client libraries try again.
        expr: |
          sum by (cluster, operation) (rate(kvasir_coordinator_request_duration_seconds_count{code=~"Unavailable|DeadlineExceeded|ResourceExhausted|Internal|DataLoss|Unknown"}[5m]))
            / sum by (cluster, operation) (rate(kvasir_coordinator_request_duration_seconds_count[5m])) > 0.1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.operation }} requests fail."
          description: "`kvctl health` shows whether quorums are reached, and `kvctl node status` which node is overloaded, has a full disk or a wrong clock."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirrequestsfailingbadly
      - alert: KvasirNotEnoughReplicas
        expr: sum by (cluster) (rate(kvasir_coordinator_not_enough_replicas_total[5m])) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Requests are refused because too few replicas are live or have disk space for the value."
          description: "`kvctl health` names the namespaces and quorums, and `kvctl node ls` the nodes that are down. If the health is ok, requests ask for more replicas than the defaults (`-w all`), or a node does not reach its peers: see `kvctl node status`."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirnotenoughreplicas
      - alert: KvasirWriteOutcomesUnknown
        expr: sum by (cluster) (rate(kvasir_coordinator_outcome_unknown_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Writes get fewer acknowledgements than they need."
          description: "A replica accepts writes and does not acknowledge them in time, because its disk or network is slow or it hangs. `kvctl put KEY VALUE --trace` shows which one. Restart or replace that node."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirwriteoutcomesunknown
      - alert: KvasirOverloaded
        expr: rate(kvasir_coordinator_requests_refused_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} refuses requests because it is overloaded."
          description: "`kvctl node status {{ $labels.name }}` shows its queues. Add nodes (`kvctl ring apply --add 1`), or let the clients send less."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasiroverloaded
      - alert: KvasirLatencyHigh
        # Of what was answered, and of a second's traffic at least.
        expr: |
          histogram_quantile(0.99, sum by (cluster, operation, le) (rate(kvasir_coordinator_request_duration_seconds_bucket{code="OK", operation=~"get|put"}[5m]))) > 0.25
            and sum by (cluster, operation) (rate(kvasir_coordinator_request_duration_seconds_count{code="OK"}[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile of {{ $labels.operation }} is {{ $value | humanizeDuration }}."
          description: "`kvctl slow` says why requests are slow, and whose they are. If all nodes are busy, check whether data is moving (`kvctl operation ls`), and add nodes."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirlatencyhigh
      - alert: KvasirNamespaceNearLimit
        expr: |
          max by (cluster, namespace) (kvasir_namespace_size_bytes) / max by (cluster, namespace) (kvasir_namespace_limit_bytes{when_full="refuse"}) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Namespace {{ $labels.namespace }} has reached {{ $value | humanizePercentage }} of its size limit."
          description: "At the limit it refuses writes that add data. Delete keys, or raise the limit with `kvctl namespace set {{ $labels.namespace }} --max-bytes SIZE`."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirnamespacenearlimit

  - name: kvasir-loss
    rules:
      - alert: KvasirVnodesShort
        expr: min by (cluster) (kvasir_cluster_short_vnodes) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} vnodes have so few live replicas that a lost one could not be rebuilt."
          description: "Start the nodes that are down (`kvctl node status`). Only if they are lost with their disks, run `kvctl recover --accept-loss --dry-run`, which shows what would be given up."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirvnodesshort
      - alert: KvasirLossAccepted
        expr: time() - max by (cluster) (kvasir_ring_last_loss_timestamp_seconds) < 86400
        labels: {severity: warning}
        annotations:
          summary: "Nodes with the last replicas of some vnodes were given up within the last day."
          description: "Acknowledged writes may be lost. `kvctl cluster status` and `kvctl events` name the vnodes and namespaces. Ask the owners of these namespaces to check their data."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirlossaccepted

  - name: kvasir-nodes
    rules:
      - alert: KvasirNodeUnreachable
        expr: up{job="kvasir", role=~"data|reporting"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} does not answer at {{ $labels.instance }}."
          description: "Check its process and log, and start it again: it catches up by itself. If its disk is lost, start it with an empty one. If the machine is lost for good, start a new node, then run `kvctl node replace {{ $labels.name }} NEW`."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirnodeunreachable
      - alert: KvasirNodeUnhealthy
        # A node is healthy if one orchestrator at least considers it so.
        expr: max by (cluster, node, incarnation) (kvasir_cluster_node_healthy) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The orchestrators consider node {{ $labels.node }} (#{{ $labels.incarnation }}) unhealthy."
          description: "Clients do not use it. `kvctl node status {{ $labels.node }}` shows the reason."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirnodeunhealthy
      - alert: KvasirNodeNotServing
        expr: kvasir_node_serving == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} is running but does not serve requests."
          description: "`kvctl node status {{ $labels.name }}` and the node's log show the reason. The node may be waiting for an orchestrator, or the cluster may have removed it."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirnodenotserving
      - alert: KvasirNodeRestarts
        expr: changes(process_start_time_seconds{job="kvasir"}[30m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.role }} {{ $labels.name }} has started {{ $value }} times in half an hour."
          description: "The end of its log before each start shows why it ended. If it ran out of memory, the kernel's log says so."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirnoderestarts
      - alert: KvasirNodesNotScraped
        expr: |
          max by (cluster) (kvasir_orchestrator_nodes)
            > (count by (cluster) (up{job="kvasir", role=~"data|reporting"}) or 0 * max by (cluster) (kvasir_orchestrator_nodes))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus scrapes fewer nodes than the {{ $value }} that are registered."
          description: "No alert covers the others. Compare `kvctl node ls` with the targets of Prometheus. Check that Prometheus reaches /targets of an orchestrator, and that each node advertises its own admin address."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirnodesnotscraped
      - alert: KvasirPeersUnreachable
        expr: kvasir_node_unreachable_peers > 0 unless on (cluster) (max by (cluster, node, incarnation) (kvasir_cluster_node_healthy) == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} does not reach {{ $value }} peers that the orchestrators consider healthy."
          description: "The network between them is broken, perhaps in one direction only. `kvctl node status {{ $labels.name }}` names the peers. Check firewalls and the addresses that the nodes advertise."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirpeersunreachable
      - alert: KvasirNodeEpochBehind
        # Compared with the epoch of two minutes ago, so that a changing ring does not look late.
        expr: kvasir_node_epoch < on (cluster) group_left () max by (cluster) (kvasir_orchestrator_epoch offset 2m)
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} has not applied the current topology."
          description: "Changes of the ring wait for it. It cannot write to its disk or reaches no orchestrator: see `kvctl node status {{ $labels.name }}`, then restart it."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirnodeepochbehind
      - alert: KvasirNodeSetAside
        expr: kvasir_node_set_aside == 1
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} found its data directory damaged, and is being filled again by its peers."
          description: "Do not take down another node while `kvctl node ls` says that this one is being filled. Its log says what was damaged. Check the disk, and whether it keeps what was synced."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirnodesetaside
      - alert: KvasirCPUHigh
        expr: kvasir_node_cpu_utilization_ratio > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} uses {{ $value | humanizePercentage }} of its CPU."
          description: "Add nodes (`kvctl ring plan --add 1`). If only this node is busy, `kvctl ring distribution` shows whether it has more than its share."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasircpuhigh
      - alert: KvasirMemoryHigh
        expr: process_resident_memory_bytes / (kvasir_node_memory_limit_bytes > 0) > 0.85
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} uses {{ $value | humanizePercentage }} of its memory."
          description: "At the limit, the kernel kills it. Lower cache_bytes or record_cache_bytes in its configuration, or give it more memory. The path /debug/pprof/heap of its admin port shows what uses the memory."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirmemoryhigh
      - alert: KvasirFileDescriptorsLow
        expr: process_open_fds{job="kvasir"} / process_max_fds{job="kvasir"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.role }} {{ $labels.name }} uses {{ $value | humanizePercentage }} of its file descriptors."
          description: "Raise the limit (ulimit -n, LimitNOFILE) and restart it. Without free descriptors it accepts no connections and opens no files."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirfiledescriptorslow
      - alert: KvasirClockOff
        expr: abs(kvasir_clock_offset_seconds) > 0.1 or kvasir_clock_lead_seconds > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of node {{ $labels.name }} is off by {{ $value }} s."
          description: "Above 0.25 s the node coordinates no requests. Check its time synchronisation (chronyc tracking)."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirclockoff
      - alert: KvasirClockStopsNode
        expr: abs(kvasir_clock_offset_seconds) > 0.25 or kvasir_clock_lead_seconds > 0.25
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The clock of node {{ $labels.name }} is off by {{ $value }} s, so the node coordinates no requests."
          description: "Clients use other nodes, as long as their clocks are right. Correct its time synchronisation (chronyc makestep). `kvctl health` names the nodes whose clocks are off."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirclockstopsnode

  - name: kvasir-control
    rules:
      - alert: KvasirOrchestratorUnreachable
        expr: up{job="kvasir", role="orchestrator"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Orchestrator {{ $labels.name }} does not answer at {{ $labels.instance }}."
          description: "Start it again with its data directory. Without a majority of the orchestrators, reads and writes continue, but the cluster cannot be changed and failed nodes are not replaced."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirorchestratorunreachable
      - alert: KvasirNoLeader
        expr: max by (cluster) (kvasir_orchestrator_leader) == 0 or absent(kvasir_orchestrator_leader)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The orchestrators have no leader."
          description: "Reads and writes continue, but the cluster cannot be changed and failed nodes are not replaced. A majority of the orchestrators must be running and reach each other: see `kvctl cluster status`. If it shows a leader, Prometheus cannot scrape the orchestrators: check its token and CA."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirnoleader
      - alert: KvasirLeaderUnstable
        expr: max by (cluster) (max_over_time(kvasir_orchestrator_term[30m]) - min_over_time(kvasir_orchestrator_term[30m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "The orchestrators have held {{ $value }} elections in half an hour."
          description: "The orchestrators do not hear each other in time. Look for slow disks, a busy CPU or packet loss, or raise election_timeout on all of them."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirleaderunstable
      - alert: KvasirOrchestratorBehind
        expr: kvasir_orchestrator_epoch < on (cluster) group_left () max by (cluster) (kvasir_orchestrator_epoch offset 2m)
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Orchestrator {{ $labels.name }} does not follow the leader."
          description: "It does not count towards a majority. Check the network between the orchestrators (Raft ports) and its disk, then restart it."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirorchestratorbehind
      - alert: KvasirOrchestratorsLostHistory
        expr: max by (cluster) (kvasir_node_epoch offset 2m) > max by (cluster) (kvasir_orchestrator_epoch)
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "Nodes have a later topology than the orchestrators."
          description: "The data directories of the orchestrators are older copies, so they refuse all changes. Stop the orchestrators and restore their newest directories. Reads and writes continue."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirorchestratorslosthistory
      - alert: KvasirOperationStuck
        expr: min by (cluster) (kvasir_ring_moves_left) > 0 and max by (cluster) (changes(kvasir_ring_moves_left[20m])) == 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "An operation with {{ $value }} moves left has made no progress for at least 20 minutes."
          description: "`kvctl operation ls` shows what each move waits for, or that the operation is paused. Bring back that node, or resume or abort the operation. A large vnode takes long: rate(kvasir_fill_bytes_total[5m]) shows whether data is moving."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasiroperationstuck
      - alert: KvasirRingImbalanced
        # Zones of different sizes are uneven by design: three replicas in zones of 2, 2 and 1 nodes give 1.67.
        expr: max by (cluster) (kvasir_ring_imbalance_ratio) > 2 and max by (cluster) (kvasir_ring_moves_left) == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "One node has {{ $value }} times its fair share of slots."
          description: "`kvctl ring distribution` shows the distribution, and `kvctl ring plan` the moves that would even it out. If the plan is empty, a zone has too few nodes: add some there."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirringimbalanced

  - name: kvasir-storage
    rules:
      - alert: KvasirWritesRefused
        expr: kvasir_storage_refuses_writes == 1
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.name }} refuses writes because its disk is almost full."
          description: "Free space on its file system, or enlarge it; the node then accepts writes again by itself. Then add nodes (`kvctl ring apply --add 1`): they take over data, which frees more space."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirwritesrefused
      - alert: KvasirDiskFullInHours
        expr: predict_linear(kvasir_storage_disk_available_bytes[1h], 4 * 3600) < 0 and kvasir_storage_disk_available_bytes / kvasir_storage_disk_capacity_bytes < 0.4
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "At the rate of the last hour, the disk of node {{ $labels.name }} will be full in less than 4 hours."
          description: "Find out what is writing (`kvctl node status`, or another program on that disk) and stop it, or enlarge the file system. New nodes help only once data has moved; `kvctl ring plan --add 1` shows how long that takes."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirdiskfullinhours
      - alert: KvasirDiskFullInDays
        expr: predict_linear(kvasir_storage_disk_available_bytes[6h], 3 * 86400) < 0 and kvasir_storage_disk_available_bytes / kvasir_storage_disk_capacity_bytes < 0.4
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "At the rate of the last 6 hours, the disk of node {{ $labels.name }} will be full in less than 3 days."
          description: "Add nodes (`kvctl ring plan --add 1` shows the effect), or enlarge the file system. If deleted records stay on disk, `kvctl gc explain KEY` shows the reason."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirdiskfullindays
      - alert: KvasirDiskNearlyFull
        expr: kvasir_storage_disk_available_bytes / kvasir_storage_disk_capacity_bytes < 0.15
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of node {{ $labels.name }} has {{ $value | humanizePercentage }} left."
          description: "At 5%, or 1 GiB if that is less, the node refuses writes. Add nodes, or enlarge the file system."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirdisknearlyfull
      - alert: KvasirNodeLossWouldNotFit
        expr: max by (cluster) (kvasir_ring_node_loss_does_not_fit) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "If a node fails, the other nodes will not have the disk space for its replicas."
          description: "The cluster would then serve with fewer replicas until you add a node. `kvctl health` names the node. Add a node or a spare now, or enlarge the file systems."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirnodelosswouldnotfit
      - alert: KvasirCorruptionFound
        # The second part covers a process that found damage before it was first scraped.
        expr: increase(kvasir_scrub_corruptions_total[6h]) > 0 or (kvasir_scrub_corruptions_total > 0 unless kvasir_scrub_corruptions_total offset 6h)
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} found damaged data on its disk."
          description: "It refuses reads of the affected records until its peers have restored them. Check the disk (smartctl, the kernel's log). If it happens again, start a new node on another disk, then run `kvctl node replace {{ $labels.name }} NEW`."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasircorruptionfound
      - alert: KvasirQuarantineStays
        expr: kvasir_scrub_quarantines > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.name }} has not restored {{ $value }} ranges of records that were damaged on its disk."
          description: "These records have one replica fewer. The node restores them from its peers, which must all be up: see `kvctl node ls`. Otherwise start a new node, then run `kvctl node replace {{ $labels.name }} NEW`."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirquarantinestays
      # These three have no "for": a process reports slowness only after 10 s of it.
      - alert: KvasirSlowDisk
        expr: kvasir_node_slow_disk_seconds > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} has a slow disk: a sync takes {{ $value | humanizeDuration }}."
          description: "Check whether its volume is throttled, shared or failing. If it is the only slow node, clients avoid it, and it is replaced after replace_after where a spare or the other nodes can take its data."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirslowdisk
      - alert: KvasirSlowNetwork
        expr: kvasir_node_slow_network_seconds > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} has a slow network: a round trip to most other nodes takes {{ $value | humanizeDuration }}."
          description: "Check its machine for packet loss and for a saturated link. Clients avoid the node, and it is replaced after replace_after where a spare or the other nodes can take its data."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirslownetwork
      - alert: KvasirOrchestratorSlowDisk
        expr: kvasir_orchestrator_slow_disk_seconds > 0
        labels: {severity: warning}
        annotations:
          summary: "Orchestrator {{ $labels.name }} has a slow disk: a sync takes {{ $value | humanizeDuration }}."
          description: "Check whether its volume is throttled, shared or failing. Another orchestrator leads if a majority has fast disks. Otherwise changes of the cluster are slow."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirorchestratorslowdisk
      - alert: KvasirWritesStall
        expr: rate(kvasir_storage_stalled_seconds_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Writes on node {{ $labels.name }} stall for {{ $value | humanizePercentage }} of the time."
          description: "Its disk does not keep up with flushes and compactions. Check whether other programs use the disk, and whether it is failing. Otherwise the cluster needs faster disks or more nodes."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirwritesstall
      - alert: KvasirCompactionBehind
        expr: kvasir_storage_read_amplification > 15
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A read on node {{ $labels.name }} has to search up to {{ $value }} levels."
          description: "Compactions do not keep up; at 20 levels, writes stall. Reduce the load on the disk, give the node more CPU, or add nodes."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasircompactionbehind

  - name: kvasir-convergence
    rules:
      - alert: KvasirHintsGrow
        expr: kvasir_hints_pending_bytes > 64 * 1024 * 1024 and deriv(kvasir_hints_pending_bytes[15m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} keeps {{ $value | humanize1024 }}B of hints, and they are increasing."
          description: "The nodes that the hints are for are down or do not keep up: `kvctl hints ls` names them. Bring them back within the 3 hours for which hints are kept. Otherwise repair has to find what they missed."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirhintsgrow
      - alert: KvasirHintsNearlyFull
        expr: kvasir_hints_pending_bytes / (kvasir_hints_limit_bytes > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} has reached {{ $value | humanizePercentage }} of its limit for hints."
          description: "At the limit, hints are dropped and repair has to compare whole vnodes. Bring back the nodes that `kvctl hints ls` names, or replace them."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirhintsnearlyfull
      - alert: KvasirHintsLost
        expr: sum by (cluster, name, instance, reason) (increase(kvasir_hints_lost_total{reason=~"bytes|count|queue|disk|expired|refused"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} has dropped hints ({{ $labels.reason }})."
          description: "No acknowledged write is lost: repair updates the replicas of the affected vnodes. Do not take down another node before kvasir_hints_dirty_vnodes is 0."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirhintslost
      - alert: KvasirHintsNotDelivered
        expr: kvasir_hints_pending > 0 and rate(kvasir_hints_delivered_total[15m]) == 0 and kvasir_node_unreachable_peers == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} reaches all its peers but delivers none of its {{ $value }} hints."
          description: "`kvctl hints ls` names the node that the hints are for. Its log shows why it does not accept them; it may lack disk space. Restart it if it hangs."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirhintsnotdelivered
      - alert: KvasirVnodesStayDirty
        expr: kvasir_hints_dirty_vnodes > 0 and kvasir_node_unreachable_peers == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} vnodes wait for repair on node {{ $labels.name }}."
          description: "Their replicas may differ until then; reads repair the keys that they ask for. `kvctl repair status` shows the progress, and whether repair is paused."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirvnodesstaydirty
      - alert: KvasirRepairFails
        expr: rate(kvasir_repair_failures_total[10m]) > 0 and kvasir_node_unreachable_peers == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} reaches all its peers but fails to compare replicas."
          description: "`kvctl repair status` and the node's log show the reason. A damaged disk on another node can be the cause."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirrepairfails
      - alert: KvasirCollectionPinned
        expr: kvasir_collect_pinned_seconds > 2 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Deleted and expired records of a vnode that node {{ $labels.name }} leads have stayed on disk for {{ $value | humanizeDuration }}."
          description: "`kvctl gc explain KEY` shows the reason for a deleted key. Usually a replica is down and has to return or be replaced, or a move does not end."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasircollectionpinned
      - alert: KvasirReportsNotExact
        expr: max by (cluster) (kvasir_ring_copies_out_of_sync) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} copies for reports are not in sync."
          description: "Reports of their namespaces are refused, or are out of date by up to --max-staleness. `kvctl reporting status` names the nodes and what the copies wait for. Usually a reporting node is down or too slow, or too few replicas are up."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirreportsnotexact
      - alert: KvasirBackupFailed
        expr: max by (cluster) (kvasir_backup_failing) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The last backup failed, or no other node can read it back."
          description: "`kvctl backup schedule` shows the reason, for example a directory that is not shared by all nodes. The nodes try again by themselves."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirbackupfailed
      - alert: KvasirBackupOld
        expr: max by (cluster) (kvasir_backup_age_ratio) > 2
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The newest backup that another node has read back is {{ $value | humanize }} times as old as the schedule allows."
          description: "`kvctl backup schedule` shows the reason, and whether the schedule is paused."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirbackupold
      - alert: KvasirArchiveBehind
        expr: max by (cluster) (kvasir_backup_archive_lag_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A namespace cannot be restored to a point in time within the last {{ $value | humanizeDuration }}."
          description: "The archive of changes is behind. `kvctl backup schedule` shows the reason. If it falls further behind than the feed keeps changes, it gets a gap."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirarchivebehind
      - alert: KvasirCertificateExpiresSoon
        expr: kvasir_tls_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The TLS {{ $labels.of }} of {{ $labels.name }} expires in {{ $value | humanizeDuration }}."
          description: "After that, nobody can connect to the process. Put a renewed certificate and its key into the files that `tls.cert` and `tls.key` name; no restart is needed. If you have done that, the process's log says why it does not use them. To replace a certificate authority (CA), first add the new one to the file of `tls.ca` on every process and client, then renew the certificates, then remove the old one."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasircertificateexpiressoon
      - alert: KvasirCertificateExpires
        expr: kvasir_tls_expiry_timestamp_seconds - time() < 2 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The TLS {{ $labels.of }} of {{ $labels.name }} expires in {{ $value | humanizeDuration }}, or has expired if that is below 0."
          description: "After that, nobody can connect to the process. Put a renewed certificate and its key into the files that `tls.cert` and `tls.key` name; no restart is needed. If you have done that, the process's log says why it does not use them."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasircertificateexpires

  - name: kvasir-feeds
    rules:
      - alert: KvasirWatermarkOld
        expr: max by (cluster) (kvasir_feed_watermark_age_seconds) > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The watermark of a feed is {{ $value | humanizeDuration }} old."
          description: "Ordered watches get no changes, and no consumer can save its position. `kvctl watch ls` names the cause. Usually some vnodes have too few live replicas: start the nodes that are down."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirwatermarkold
      - alert: KvasirWatchFallsBehind
        # The margin only knows the age of changes. A log that has reached its size shows in that its oldest change gets no older.
        expr: >-
          (kvasir_feed_margin_seconds < 3600
            or (kvasir_feed_log_oldest_seconds > 0) - kvasir_feed_lag_seconds < 3600 and deriv(kvasir_feed_log_oldest_seconds[10m]) < 0.5)
          and kvasir_feed_lag_seconds > 60 and deriv(kvasir_feed_lag_seconds[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A watch at node {{ $labels.name }} is falling behind, and has less than an hour of the log of changes left."
          description: "Once it falls out of the log, it gets all current records again instead of the changes, or fails if it has --no-list. `kvctl watch ls` shows which consumer is behind. Make it faster, or divide its keys among several with --share. To gain time, keep changes for longer (`kvctl namespace set NAME --feed 48h`) and check the setting max_feed_bytes."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirwatchfallsbehind

  - name: kvasir-links
    rules:
      - alert: KvasirLinkInterrupted
        expr: min by (cluster, link) (kvasir_link_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} is disconnected, paused or stopped."
          description: "Writes do not reach the other cluster, and deleted records stay on the disks. `kvctl link ls` says why, and what to do."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirlinkinterrupted
      - alert: KvasirLinkBehind
        expr: max by (cluster, link) (kvasir_link_behind_seconds and kvasir_link_up == 1) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} is more than a minute behind."
          description: "The writes of that time would be lost with the other cluster. This is normal for a while after an interruption. Otherwise check the clocks with `kvctl link ls`, the bandwidth, and the load of this cluster."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirlinkbehind
      - alert: KvasirLinkAboutToBeGivenUp
        expr: max by (cluster, link) (kvasir_link_interrupted_seconds / kvasir_link_max_age_seconds) > 0.5
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Link {{ $labels.link }} has been interrupted for half of max_link_age."
          description: "After that time it needs a reset, which sets writes aside or brings deleted records back. Fix the problem that `kvctl link ls` names, or raise the setting max_link_age in both clusters."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirlinkabouttobegivenup
      - alert: KvasirLinkConflicts
        expr: sum by (cluster, link) (rate(kvasir_link_conflicts_total[5m])) > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} keeps having conflicts."
          description: "Both clusters write the same keys at the same time, and the earlier writes are lost. `kvctl link add` with --keep-conflicts shows which. Send the writes of such a key to one cluster."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirlinkconflicts

  - name: kvasir-access
    rules:
      - alert: KvasirWithoutTLS
        # 0 on one machine, be it on loopback or in containers.
        expr: sum by (cluster) (kvasir_tls_missing) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Other machines can connect to {{ $value }} processes without TLS."
          description: "Anyone who can reach their ports can read and change everything. `kvctl health` names the processes. Set tls.cert, tls.key and tls.ca on each of them. If only trusted machines can reach them, delete this alert."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirwithouttls
      - alert: KvasirLoginExpiresSoon
        # Processes report an expiry only if it is soon for the lifetime of the certificate or token.
        expr: min by (cluster, user, by) (kvasir_access_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.by }} of user {{ $labels.user }} expires in {{ $value | humanizeDuration }}, or has expired if that is below 0."
          description: "After that, applications that use it cannot connect. `kvctl tls issue client NAME` issues a new certificate, and `kvctl user token add NAME` a new token. Give it to all of those applications: the alert ends when the old one is revoked, and at most 25 hours after its last use."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirloginexpiressoon
      - alert: KvasirAuditLinesLost
        expr: increase(kvasir_audit_lost_lines_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The audit log of {{ $labels.role }} {{ $labels.name }} lacks {{ $value | humanize }} lines of the last hour."
          description: "The lines could not be written in time. The process's log says if it cannot write the file. Otherwise there are too many lines: a namespace may have --audit all while the nodes log keys (audit.keys)."
          runbook_url: https://github.com/kvasirdb/kvasir/blob/main/docs/operate/runbooks.md#kvasirauditlineslost

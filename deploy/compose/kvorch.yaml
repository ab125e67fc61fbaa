# Shared by the three orchestrators; each takes its name from KVORCH_NAME.
election_timeout: 500ms
peers:
  - {name: orch1, address: "orch1:7390", admin_address: "orch1:7391", gossip_address: "orch1:7392", raft_address: "orch1:7393"}
  - {name: orch2, address: "orch2:7390", admin_address: "orch2:7391", gossip_address: "orch2:7392", raft_address: "orch2:7393"}
  - {name: orch3, address: "orch3:7390", admin_address: "orch3:7391", gossip_address: "orch3:7392", raft_address: "orch3:7393"}
# For the nodes that autonomy.yml lets the orchestrators launch. secure.yml replaces the list.
provisioner:
  docker:
    env: ["KVNODE_REDIS_LISTEN=0.0.0.0:7404", KVNODE_REDIS_SENTINEL_PORT=7406, KVNODE_REDIS_REPLICA_PORT=7403, "KVNODE_REDIS_CLUSTER_LISTEN=0.0.0.0:7407"]
# What the cluster begins with; later changes are made with kvctl config.
bootstrap:
  founding_nodes: 5
  replace_after: 10m
  health_checks: {interval: 2s, timeout: 1s, healthy_threshold: 2, unhealthy_threshold: 3}

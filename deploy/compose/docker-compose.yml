# A cluster of 3 orchestrators, 5 nodes in 3 zones and a reporting node: make compose-up.
# Works with docker-compose 1.29 and Compose v2. From the host:
#   bin/kvctl --endpoints 127.0.0.1:7500,127.0.0.1:7510 put greeting hello
#   curl localhost:7505/v1/kv/default/greeting
#   redis-cli -p 7504 incr visits
#
# The cluster has no TLS, so its processes need the setting insecure to reach each other. Its ports
# are published only on loopback. Before you publish one elsewhere, add TLS: see secure.yml.
#
# The labels are what a provisioner of kind docker knows the nodes by. Its cluster is
# the project's name, which is the directory's, compose, unless COMPOSE_PROJECT_NAME
# says otherwise (and not -p, which old versions do not put into labels).

x-process: &process
  image: ${KVASIR_IMAGE:-kvasir:dev}
  restart: unless-stopped
  stop_grace_period: 30s

x-orchestrator: &orchestrator
  <<: *process
  command: ["/bin/kvorch", "--config", "/etc/kvasir/kvorch.yaml"]
  healthcheck:
    test: ["CMD", "/bin/kvorch", "health", "--config", "/etc/kvasir/kvorch.yaml"]
    interval: 5s
    timeout: 3s
    retries: 3
    start_period: 10s

x-node-environment: &node-environment
  KVNODE_INSECURE: "on"
  KVNODE_ORCHESTRATORS: orch1:7390,orch2:7390,orch3:7390
  KVNODE_REDIS_LISTEN: 0.0.0.0:7404
  # These three are not published, because only containers can resolve the host names that Sentinel mode and cluster mode return.
  KVNODE_REDIS_SENTINEL_PORT: "7406"
  KVNODE_REDIS_REPLICA_PORT: "7403"
  KVNODE_REDIS_CLUSTER_LISTEN: 0.0.0.0:7407
  KVNODE_HTTP_LISTEN: 0.0.0.0:7405
  # Docker would restart a node that was removed for ever. A provisioner deletes its container instead.
  KVNODE_ON_REMOVED: ${KVASIR_ON_REMOVED:-start_over}

services:
  orch1:
    <<: *orchestrator
    hostname: orch1
    environment: {KVORCH_NAME: orch1, KVORCH_INSECURE: "on"}
    volumes: ["./kvorch.yaml:/etc/kvasir/kvorch.yaml:ro", "orch1:/data"]
  orch2:
    <<: *orchestrator
    hostname: orch2
    environment: {KVORCH_NAME: orch2, KVORCH_INSECURE: "on"}
    volumes: ["./kvorch.yaml:/etc/kvasir/kvorch.yaml:ro", "orch2:/data"]
  orch3:
    <<: *orchestrator
    hostname: orch3
    environment: {KVORCH_NAME: orch3, KVORCH_INSECURE: "on"}
    volumes: ["./kvorch.yaml:/etc/kvasir/kvorch.yaml:ro", "orch3:/data"]
  node1:
    <<: *process
    hostname: node1
    labels: &node1 {io.kvasir.cluster: "${COMPOSE_PROJECT_NAME:-compose}", io.kvasir.node: node1}
    environment:
      <<: *node-environment
      KVNODE_NAME: node1
      KVNODE_ZONE: z1
      KVNODE_ADVERTISE: node1:7400
      KVNODE_ADMIN_ADVERTISE: node1:7401
      KVNODE_GOSSIP_ADVERTISE: node1:7402
    ports: ["127.0.0.1:${KVASIR_PORT_1:-7500}:7400", "127.0.0.1:${KVASIR_REDIS_1:-7504}:7404", "127.0.0.1:${KVASIR_HTTP_1:-7505}:7405"]
    volumes: ["node1:/data"]
  node2:
    <<: *process
    hostname: node2
    labels: &node2 {io.kvasir.cluster: "${COMPOSE_PROJECT_NAME:-compose}", io.kvasir.node: node2}
    environment:
      <<: *node-environment
      KVNODE_NAME: node2
      KVNODE_ZONE: z2
      KVNODE_ADVERTISE: node2:7400
      KVNODE_ADMIN_ADVERTISE: node2:7401
      KVNODE_GOSSIP_ADVERTISE: node2:7402
    ports: ["127.0.0.1:${KVASIR_PORT_2:-7510}:7400", "127.0.0.1:${KVASIR_REDIS_2:-7514}:7404", "127.0.0.1:${KVASIR_HTTP_2:-7515}:7405"]
    volumes: ["node2:/data"]
  node3:
    <<: *process
    hostname: node3
    labels: &node3 {io.kvasir.cluster: "${COMPOSE_PROJECT_NAME:-compose}", io.kvasir.node: node3}
    environment:
      <<: *node-environment
      KVNODE_NAME: node3
      KVNODE_ZONE: z3
      KVNODE_ADVERTISE: node3:7400
      KVNODE_ADMIN_ADVERTISE: node3:7401
      KVNODE_GOSSIP_ADVERTISE: node3:7402
    ports: ["127.0.0.1:${KVASIR_PORT_3:-7520}:7400", "127.0.0.1:${KVASIR_REDIS_3:-7524}:7404", "127.0.0.1:${KVASIR_HTTP_3:-7525}:7405"]
    volumes: ["node3:/data"]
  node4:
    <<: *process
    hostname: node4
    labels: &node4 {io.kvasir.cluster: "${COMPOSE_PROJECT_NAME:-compose}", io.kvasir.node: node4}
    environment:
      <<: *node-environment
      KVNODE_NAME: node4
      KVNODE_ZONE: z1
      KVNODE_ADVERTISE: node4:7400
      KVNODE_ADMIN_ADVERTISE: node4:7401
      KVNODE_GOSSIP_ADVERTISE: node4:7402
    ports: ["127.0.0.1:${KVASIR_PORT_4:-7530}:7400", "127.0.0.1:${KVASIR_REDIS_4:-7534}:7404", "127.0.0.1:${KVASIR_HTTP_4:-7535}:7405"]
    volumes: ["node4:/data"]
  node5:
    <<: *process
    hostname: node5
    labels: &node5 {io.kvasir.cluster: "${COMPOSE_PROJECT_NAME:-compose}", io.kvasir.node: node5}
    environment:
      <<: *node-environment
      KVNODE_NAME: node5
      KVNODE_ZONE: z2
      KVNODE_ADVERTISE: node5:7400
      KVNODE_ADMIN_ADVERTISE: node5:7401
      KVNODE_GOSSIP_ADVERTISE: node5:7402
    ports: ["127.0.0.1:${KVASIR_PORT_5:-7540}:7400", "127.0.0.1:${KVASIR_REDIS_5:-7544}:7404", "127.0.0.1:${KVASIR_HTTP_5:-7545}:7405"]
    volumes: ["node5:/data"]
  report1: # without labels: no provisioner launches or ends it
    <<: *process
    hostname: report1
    environment:
      <<: *node-environment
      KVNODE_NAME: report1
      KVNODE_ROLE: reporting
      KVNODE_ZONE: z1
      KVNODE_ADVERTISE: report1:7400
      KVNODE_ADMIN_ADVERTISE: report1:7401
      KVNODE_GOSSIP_ADVERTISE: report1:7402
    ports: ["127.0.0.1:${KVASIR_PORT_6:-7550}:7400", "127.0.0.1:${KVASIR_REDIS_6:-7554}:7404", "127.0.0.1:${KVASIR_HTTP_6:-7555}:7405"]
    volumes: ["report1:/data"]

volumes:
  orch1:
  orch2:
  orch3:
  node1: {labels: *node1}
  node2: {labels: *node2}
  node3: {labels: *node3}
  node4: {labels: *node4}
  node5: {labels: *node5}
  report1:

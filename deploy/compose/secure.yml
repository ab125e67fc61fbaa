# Together with docker-compose.yml, encrypts all connections and has the cluster check who may
# do what: make compose-up SECURE=1. compose.sh makes the certificates and the variables.
#
# Nodes that a provisioner launches share a certificate for all hosts of the network, since
# their names are not known before.

x-orchestrator: &orchestrator
  KVORCH_INSECURE: "off"
  KVORCH_TLS__CERT: /etc/kvasir/tls/kvasir.pem
  KVORCH_TLS__KEY: /etc/kvasir/tls/kvasir.key
  KVORCH_TLS__CA: /etc/kvasir/tls/ca.pem
  KVORCH_ADMIN_TLS: "on"
  KVORCH_GOSSIP_KEY: ${KVASIR_GOSSIP_KEY:?start the cluster with make compose-up SECURE=1}
  KVORCH_BOOTSTRAP__ACCESS: "on"
  KVORCH_PROVISIONER__DOCKER__BINDS: ${KVASIR_TLS}/node/launched:/etc/kvasir/tls:ro
  KVORCH_PROVISIONER__DOCKER__ENV: "KVNODE_TLS__CERT=/etc/kvasir/tls/kvasir.pem,\
    KVNODE_TLS__KEY=/etc/kvasir/tls/kvasir.key,\
    KVNODE_TLS__CA=/etc/kvasir/tls/ca.pem,\
    KVNODE_ADMIN_TLS=on,\
    KVNODE_REDIS_LISTEN=0.0.0.0:7404,\
    KVNODE_REDIS_SENTINEL_PORT=7406,\
    KVNODE_REDIS_REPLICA_PORT=7403,\
    KVNODE_REDIS_CLUSTER_LISTEN=0.0.0.0:7407,\
    KVNODE_GOSSIP_KEY=${KVASIR_GOSSIP_KEY},\
    KVNODE_ADVERTISE={container}.${COMPOSE_PROJECT_NAME}_default:7400"

x-node: &node
  KVNODE_INSECURE: "off"
  KVNODE_TLS__CERT: /etc/kvasir/tls/kvasir.pem
  KVNODE_TLS__KEY: /etc/kvasir/tls/kvasir.key
  KVNODE_TLS__CA: /etc/kvasir/tls/ca.pem
  KVNODE_ADMIN_TLS: "on"
  KVNODE_GOSSIP_KEY: ${KVASIR_GOSSIP_KEY}

services:
  orch1:
    environment: *orchestrator
    volumes: ["${KVASIR_TLS}/node/orch1:/etc/kvasir/tls:ro"]
  orch2:
    environment: *orchestrator
    volumes: ["${KVASIR_TLS}/node/orch2:/etc/kvasir/tls:ro"]
  orch3:
    environment: *orchestrator
    volumes: ["${KVASIR_TLS}/node/orch3:/etc/kvasir/tls:ro"]
  node1:
    environment: *node
    volumes: ["${KVASIR_TLS}/node/node1:/etc/kvasir/tls:ro"]
  node2:
    environment: *node
    volumes: ["${KVASIR_TLS}/node/node2:/etc/kvasir/tls:ro"]
  node3:
    environment: *node
    volumes: ["${KVASIR_TLS}/node/node3:/etc/kvasir/tls:ro"]
  node4:
    environment: *node
    volumes: ["${KVASIR_TLS}/node/node4:/etc/kvasir/tls:ro"]
  node5:
    environment: *node
    volumes: ["${KVASIR_TLS}/node/node5:/etc/kvasir/tls:ro"]
  report1:
    environment: *node
    volumes: ["${KVASIR_TLS}/node/report1:/etc/kvasir/tls:ro"]

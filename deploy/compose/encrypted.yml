# Together with docker-compose.yml, encrypts the data directories: make compose-up ENCRYPT=1.
# compose.sh makes the key and the variables.

x-orchestrator: &orchestrator
  environment:
    KVORCH_ENCRYPTION__KEY_FILE: /etc/kvasir/encryption/encryption.key
    KVORCH_BOOTSTRAP__REQUIRE_ENCRYPTION: "on"
    # Launched nodes get the orchestrator's key_file. This list replaces that of secure.yml, so it repeats its entry.
    KVORCH_PROVISIONER__DOCKER__BINDS: ${KVASIR_KEYS}:/etc/kvasir/encryption:ro${KVASIR_TLS_BIND:-}
  volumes: ["${KVASIR_KEYS:?start the cluster with make compose-up ENCRYPT=1}:/etc/kvasir/encryption:ro"]

x-node: &node
  environment:
    KVNODE_ENCRYPTION__KEY_FILE: /etc/kvasir/encryption/encryption.key
  volumes: ["${KVASIR_KEYS}:/etc/kvasir/encryption:ro"]

services:
  orch1: *orchestrator
  orch2: *orchestrator
  orch3: *orchestrator
  node1: *node
  node2: *node
  node3: *node
  node4: *node
  node5: *node
  report1: *node

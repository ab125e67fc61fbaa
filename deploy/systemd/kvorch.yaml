name: orch1

data_dir: /var/lib/kvasir/orchestrator
peers:
  - {name: orch1, address: "kv1:7390", admin_address: "kv1:7391", gossip_address: "kv1:7392", raft_address: "kv1:7393"}
  - {name: orch2, address: "kv2:7390", admin_address: "kv2:7391", gossip_address: "kv2:7392", raft_address: "kv2:7393"}
  - {name: orch3, address: "kv3:7390", admin_address: "kv3:7391", gossip_address: "kv3:7392", raft_address: "kv3:7393"}
tls:
  cert: /etc/kvasir/tls/kvasir.pem
  key: /etc/kvasir/tls/kvasir.key
  ca: /etc/kvasir/tls/ca.pem
admin_tls: on
gossip_key: GOSSIP_KEY # head -c 32 /dev/urandom | base64; the same in every file
# encryption: {key_file: /etc/kvasir/encryption.key} # see docs/operate/encryption.md
bootstrap:
  founding_nodes: 5 # the ring forms once so many nodes have registered; no effect afterwards
  access: on # people and applications may do only what they were granted

name: node1
advertise: kv1:7400
admin_advertise: kv1:7401
gossip_advertise: kv1:7402
# redis_listen: 0.0.0.0:7404 # for Redis clients; the next three ports need it
redis_sentinel_port: 7406
redis_replica_port: 7403
redis_cluster_listen: 0.0.0.0:7407

data_dir: /var/lib/kvasir/node
orchestrators: ["kv1:7390", "kv2:7390", "kv3:7390"]
tls:
  cert: /etc/kvasir/tls/kvasir.pem
  key: /etc/kvasir/tls/kvasir.key
  ca: /etc/kvasir/tls/ca.pem
admin_tls: on
gossip_key: GOSSIP_KEY # head -c 32 /dev/urandom | base64; the same in every file
# encryption: {key_file: /etc/kvasir/encryption.key} # see docs/operate/encryption.md

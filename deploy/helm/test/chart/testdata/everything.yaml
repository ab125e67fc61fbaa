image: images.example/kvasir:1
onePerMachine: true
stopWaitSeconds: 86400
priorityClassName: databases
externalService: {type: LoadBalancer, annotations: {balancer.example/internal: "true"}}
selectByInstance: false
podSecurityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
imagePullSecrets: [images]
encryptionSecret: shop-encryption
tls: {secret: shop-tls, gossipSecret: shop-gossip}
nodes:
  replicas: 6
  zones: [a, b, c]
  cpu: 1.5
  storageClass: fast
  nodeSelector: {disk: ssd}
  tolerations: [{key: storage, operator: Exists}]
  backupClaim: backups
  envSecret: s3
  fileSecret: s3-authority
  serviceAccountName: backups
  podLabels: {sidecar.istio.io/inject: "true"}
  podAnnotations: {team: shop}
  settings: {log: {format: json}, record_cache_bytes: 0, cache_bytes: 134217728, console: "off"}
orchestrators: {replicas: 5, podLabels: {sidecar.istio.io/inject: "false"}, podAnnotations: {team: shop}, settings: {election_timeout: 2s}}
bootstrap: {backup: {target: /mnt/backups}, health_checks: {interval: 10s}, max_hints: 2000000}
networkPolicy:
  enabled: true
  from: [{namespaceSelector: {matchLabels: {team: shop}}}]
monitoring:
  enabled: true
  tokenSecret: shop-prometheus
  labels: {release: prometheus}
  alerts: |
    groups:
      - name: kvasir
        rules: [{alert: KvasirNodeNotServing, expr: kvasir_node_serving == 0, annotations: {summary: "{{ $labels.name }}"}}]

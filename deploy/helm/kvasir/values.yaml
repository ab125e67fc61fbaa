# The image with kvnode, kvorch and kvctl: make image builds it, and you push it to your registry.
image: kvasir:dev
# Names of Secrets for that registry.
imagePullSecrets: []
# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# Never puts two nodes, or two orchestrators, on one machine. With false, that is only avoided. null is true, except in a trial without TLS.
onePerMachine: null
# How long a Pod that is to stop continues to serve while another replica or orchestrator is down. 0 stops it at once.
stopWaitSeconds: 3600
# The PriorityClass of all Pods. With a high one, other Pods do not take the machines that have their disks.
priorityClassName: ""
# With false, claims lack the label by which Argo CD may take them for its own. It cannot be changed after the installation.
selectByInstance: true
# If it is not empty, it replaces the security context of all Pods, which has the user, group and fsGroup 65532.
podSecurityContext: {}

autonomy:
  # The orchestrators add and remove nodes, replace lost disks, and upgrade the nodes. They get a Role in the namespace.
  enabled: false
  # Keys of auto_scaling_group, such as max_capacity: 9. They override kvctl config set. min_capacity is nodes.replicas or more.
  scaling: {}
  # How long a Pod must be down, at least, before its claim is deleted: such as 2h, or forever. If empty, replace_after decides.
  keepClaims: ""

# Allows tls.enabled: false. There are no users then, and everybody in the namespace can read and write everything.
insecure: false

tls:
  # To turn TLS off, also set insecure.
  enabled: true
  # The Secret with tls.crt, tls.key and ca.crt for all Pods. When it changes, they use it without a restart.
  secret: ""
  # The Secret whose entry key encrypts gossip.
  gossipSecret: ""

# The Secret whose entry keys encrypts the data directories: see docs/operate/encryption.md. Once it is set, it must stay.
encryptionSecret: ""

nodes:
  # The nodes that always run. Raise it at any time. To lower it, see docs/operate/kubernetes-by-hand.md.
  replicas: 3
  # The zones that nodes and orchestrators must spread over: their names, or their number, which must divide replicas. With 0 they only try to.
  zones: 0
  # Cores that each node requests, and counts as 100%.
  cpu: 1
  # Request and limit; at least 512Mi. The caches follow it.
  memory: 2Gi
  # The first size of each disk. Kubernetes refuses to change it.
  storage: 20Gi
  # With autonomy, smaller disks grow to this size.
  growTo: ""
  # The class of the disks; empty for the default.
  storageClass: ""
  # The machines that may run nodes.
  nodeSelector: {}
  # The taints that nodes accept.
  tolerations: []
  # A claim that all nodes mount at /mnt/backups; it needs ReadWriteMany, and the user of the Pods must be able to write to it.
  backupClaim: ""
  # A Secret with environment variables, such as AWS_ACCESS_KEY_ID for backups to S3.
  envSecret: ""
  # A Secret whose entries are files in /etc/kvasir/files, such as the authority of your own S3 store, or the key for backups.
  fileSecret: ""
  # The ServiceAccount of the nodes, such as one with a role for S3; empty for that of the namespace.
  serviceAccountName: ""
  # Further labels of the Pods.
  podLabels: {}
  # Further annotations of the Pods.
  podAnnotations: {}
  # Further lines of kvnode.yaml, such as log: {format: json}.
  settings: {}

orchestrators:
  # 1, 3 or 5. To change it after the installation, follow docs/operate/orchestrators.md.
  replicas: 3
  # Cores that each orchestrator requests.
  cpu: 0.1
  # Request and limit.
  memory: 512Mi
  # The size of each disk.
  storage: 2Gi
  # With autonomy, smaller disks grow to this size.
  growTo: ""
  # The class of the disks; empty for the default.
  storageClass: ""
  # The machines that may run orchestrators.
  nodeSelector: {}
  # The taints that orchestrators accept.
  tolerations: []
  # Further labels of the Pods.
  podLabels: {}
  # Further annotations of the Pods.
  podAnnotations: {}
  # Further lines of kvorch.yaml.
  settings: {}

# Cluster settings to begin with, such as backup: {target: /mnt/backups}. Later, use kvctl config set.
bootstrap: {}

externalService:
  # LoadBalancer or NodePort adds the Service RELEASE-external, by which linked clusters reach the gRPC port.
  type: ""
  # Its annotations, such as the one for a balancer that is not public.
  annotations: {}

networkPolicy:
  # Lets only Pods of this namespace connect. Without TLS it is always on.
  enabled: false
  # Others who may connect to the ports for clients and for metrics, such as a namespaceSelector.
  from: []

monitoring:
  # A ServiceMonitor for the Prometheus operator.
  enabled: false
  # With TLS: the Secret whose key token has the access token of a user for Prometheus.
  tokenSecret: ""
  # Labels by which your Prometheus finds it, and the alerts.
  labels: {}
  # Alerts for a PrometheusRule: --set-file monitoring.alerts=deploy/prometheus/alerts.yml.
  alerts: ""

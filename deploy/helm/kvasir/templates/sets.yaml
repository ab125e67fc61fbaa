{{- $zones := include "kvasir.zones" . | int }}
{{- $stopWait := int .Values.stopWaitSeconds }}
{{- $byInstance := .Values.selectByInstance }}
{{- $encryptionSecret := get .Values "encryptionSecret" }}
{{- $autonomy := .Values.autonomy.enabled }}
{{- $keepClaims := .Values.autonomy.keepClaims }}
{{- range $role := list "node" "orch" }}
{{- $isNode := eq $role "node" }}
{{- $set := ternary $.Values.nodes $.Values.orchestrators $isNode }}
{{- $of := dict "root" $ "role" $role }}
{{- $name := printf "%s-%s" $.Release.Name $role }}
{{- $prefix := printf "KV%s_" (upper $role) }}
{{- $port := ternary 7400 7390 $isNode }}
{{- $tls := $.Values.tls }}
{{- $labels := include "kvasir.selector" $of | fromYaml }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "kvasir.selector" $of | nindent 4 }}
  {{- $scaling := and $isNode (include "kvasir.scaling" $) }}
  {{- if or $byInstance $scaling $keepClaims $set.growTo }}
  annotations:
    {{- if $byInstance }}
    # Claims get the labels of the selector. Argo CD may take them for its own by these, and spares them only while this set exists.
    argocd.argoproj.io/sync-options: "Prune=false,Delete=false"
    {{- end }}
    {{- with $scaling }}
    kvasir.io/auto-scaling-group: {{ quote . }}
    {{- end }}
    {{- with $keepClaims }}
    kvasir.io/keep-claims: {{ . }}
    {{- end }}
    {{- with $set.growTo }}
    kvasir.io/storage: {{ . }}
    {{- end }}
  {{- end }}
spec:
  replicas: {{ int $set.replicas }}
  serviceName: {{ $name }}
  # After a full stop, no Pod gets ready before the others run.
  podManagementPolicy: Parallel
  {{- if and $autonomy $isNode }}
  # The orchestrators replace the Pods. The null removes what Kubernetes has filled in for a release without autonomy.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  {{- end }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{- ternary $labels (omit $labels "app.kubernetes.io/instance") $byInstance | toYaml | nindent 6 }}
      # A selector cannot change. This label lets further sets have nodes behind the same Services.
      kvasir.io/set: {{ $name }}
  template:
    metadata:
      labels: {{- include "kvasir.selector" $of | nindent 8 }}
        kvasir.io/set: {{ $name }}
        {{- with $set.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        kvasir.io/settings: {{ include (print "kvasir.kv" $role) $ | sha256sum | quote }}
        {{- with $set.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- with get $set "serviceAccountName" }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- if and $autonomy (not $isNode) }}
      serviceAccountName: {{ $name }}
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      {{- with $.Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      enableServiceLinks: false
      # Enough for the wait, and then for a stop with the longest drain_timeout. A process ends a stop that hangs by itself.
      terminationGracePeriodSeconds: {{ add $stopWait (ternary 1320 90 $isNode) }}
      {{- with $.Values.podSecurityContext }}
      securityContext: {{ toJson . }}
      {{- else }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- end }}
      {{- with $.Values.imagePullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- with $set.nodeSelector }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      {{- with $set.tolerations }}
      tolerations: {{ toJson . }}
      {{- end }}
      affinity:
        {{- if and $zones (kindIs "slice" $.Values.nodes.zones) }}
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions: [{key: topology.kubernetes.io/zone, operator: In, values: {{ toJson $.Values.nodes.zones }}}]
        {{- end }}
        # Machines are no spread constraint, since the scheduler ignores all of those where machines have no zone.
        podAntiAffinity:
          {{- if include "kvasir.onePerMachine" $ }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {{ toJson $labels }}}}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {{ toJson $labels }}}}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          {{- if $zones }}
          whenUnsatisfiable: DoNotSchedule
          minDomains: {{ $zones }}
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          {{- if and $autonomy $zones }}
          # Launched nodes do not count, or they could keep a Pod out of the zone of its disk.
          labelSelector: {matchLabels: {kvasir.io/set: {{ $name }}}}
          {{- else }}
          labelSelector: {matchLabels: {{ toJson $labels }}}
          {{- end }}
      containers:
        - name: kv{{ $role }}
          image: {{ quote $.Values.image }}
          command: [/bin/kv{{ $role }}, --config, /etc/kvasir/config/kv{{ $role }}.yaml]
          {{- if and $isNode $zones (gt (int $set.replicas) $zones) }}
          # Nodes that share zones must know them. An empty variable would count as not set; an empty flag is refused.
          args: [--zone=$(KVNODE_ZONE)]
          {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - {name: {{ $prefix }}NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- if $stopWait }}
            # Not in the file, where an older image would refuse it.
            - {name: {{ $prefix }}STOP_WAIT, value: {{ $stopWait }}s}
            {{- end }}
            {{- if and $autonomy (not $isNode) }}
            # Not in the file, which older Pods without the ServiceAccount read, too.
            - {name: KVORCH_PROVISIONER__KIND, value: kubernetes}
            - {name: KVORCH_PROVISIONER__CLUSTER, value: {{ quote $.Release.Name }}}
            {{- end }}
            {{- if $isNode }}
            {{- $host := printf "$(KVNODE_NAME).%s" (include "kvasir.domain" $of) }}
            - {name: KVNODE_ADVERTISE, value: "{{ $host }}:7400"}
            - {name: KVNODE_ADMIN_ADVERTISE, value: "{{ $host }}:7401"}
            - {name: KVNODE_GOSSIP_ADVERTISE, value: "{{ $host }}:7402"}
            # Not in the file, where an older image would refuse them.
            {{- range $key, $value := dict "redis_sentinel_port" 7406 "redis_replica_port" 7403 "redis_cluster_listen" "0.0.0.0:7407" }}
            {{- if not (hasKey $set.settings $key) }}
            - {name: KVNODE_{{ upper $key }}, value: {{ quote $value }}}
            {{- end }}
            {{- end }}
            {{- if $zones }}
            - {name: KVNODE_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            {{- end }}
            # For kubectl exec POD -- kvctl.
            - {name: KVCTL_ENDPOINTS, value: $(KVNODE_ADVERTISE)}
            {{- if $tls.enabled }}
            - {name: KVCTL_TLS_CERT, value: /etc/kvasir/tls/tls.crt}
            - {name: KVCTL_TLS_KEY, value: /etc/kvasir/tls/tls.key}
            - {name: KVCTL_TLS_CA, value: /etc/kvasir/tls/ca.crt}
            {{- end }}
            {{- end }}
            {{- if $encryptionSecret }}
            # Not in the file, which older Pods without the Secret read, too.
            - {name: {{ $prefix }}ENCRYPTION__KEY_FILE, value: /etc/kvasir/encryption/keys}
            {{- if not $isNode }}
            - {name: KVORCH_BOOTSTRAP__REQUIRE_ENCRYPTION, value: "on"}
            {{- end }}
            {{- end }}
            {{- if $tls.enabled }}
            - {name: {{ $prefix }}GOSSIP_KEY, valueFrom: {secretKeyRef: {name: {{ quote $tls.gossipSecret }}, key: key}}}
            {{- else }}
            # Not in the file, where an older image would refuse it.
            - {name: {{ $prefix }}INSECURE, value: "on"}
            {{- end }}
          {{- if and $isNode $.Values.nodes.envSecret }}
          envFrom: [{secretRef: {name: {{ quote $set.envSecret }}}}]
          {{- end }}
          ports:
            - {name: grpc, containerPort: {{ $port }}}
            - {name: admin, containerPort: {{ add1 $port }}}
            {{- if $isNode }}
            - {name: redis, containerPort: 7404}
            - {name: http, containerPort: 7405}
            - {name: redis-sentinel, containerPort: 7406}
            - {name: redis-replica, containerPort: 7403}
            - {name: redis-cluster, containerPort: 7407}
            {{- end }}
          resources:
            requests: {cpu: {{ quote $set.cpu }}, memory: {{ $set.memory }}}
            limits: {memory: {{ $set.memory }}}
          # A start replays the log. Liveness never depends on other Pods, or one failure would restart all of them.
          startupProbe: {httpGet: {path: /livez, port: admin}, periodSeconds: 2, failureThreshold: 900, terminationGracePeriodSeconds: 60}
          livenessProbe: {httpGet: {path: /livez, port: admin}, timeoutSeconds: 5, failureThreshold: 6, terminationGracePeriodSeconds: 60}
          readinessProbe: {httpGet: {path: /readyz, port: admin}, periodSeconds: 2, timeoutSeconds: 3}
          {{- if $isNode }}
          # Meanwhile the Service stops sending new connections here.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          {{- end }}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/kvasir/config, readOnly: true}
            {{- if $tls.enabled }}
            - {name: tls, mountPath: /etc/kvasir/tls, readOnly: true}
            {{- end }}
            {{- if and $isNode $.Values.nodes.backupClaim }}
            - {name: backups, mountPath: /mnt/backups}
            {{- end }}
            {{- if $encryptionSecret }}
            - {name: encryption, mountPath: /etc/kvasir/encryption, readOnly: true}
            {{- end }}
            {{- if get $set "fileSecret" }}
            - {name: files, mountPath: /etc/kvasir/files, readOnly: true}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $.Release.Name }}-config}}
        {{- if $tls.enabled }}
        - {name: tls, secret: {secretName: {{ quote $tls.secret }}, defaultMode: 288}} # 0440
        {{- end }}
        {{- if and $isNode $.Values.nodes.backupClaim }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote $set.backupClaim }}}}
        {{- end }}
        {{- with $encryptionSecret }}
        - {name: encryption, secret: {secretName: {{ quote . }}, defaultMode: 288}}
        {{- end }}
        {{- with get $set "fileSecret" }}
        - {name: files, secret: {secretName: {{ quote . }}, defaultMode: 288}}
        {{- end }}
  # They cannot change in an installed set.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ $set.storage }}}}
        {{- with $set.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "kvasir.selector" $of | nindent 4 }}
spec:
  clusterIP: None
  # Pods get ready only after they have found each other.
  publishNotReadyAddresses: true
  selector: {{- include "kvasir.selector" $of | nindent 4 }}
  # All TCP ports on which the Pods reach each other, for service meshes.
  ports:
    - {name: grpc, port: {{ $port }}, appProtocol: tcp}
    - {name: admin, port: {{ add1 $port }}, appProtocol: tcp}
    - {name: gossip, port: {{ add $port 2 }}, appProtocol: tcp}
    {{- if not $isNode }}
    - {name: raft, port: 7393, appProtocol: tcp}
    {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "kvasir.selector" $of | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "kvasir.selector" $of | nindent 6 }}
{{- end }}
